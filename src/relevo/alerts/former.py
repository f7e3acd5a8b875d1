"""The first module that the mail process of commit 7799f04 imports after its fork. See ``relevo.alerts.mail``."""

import relevo.alerts.mail  # noqa: F401
