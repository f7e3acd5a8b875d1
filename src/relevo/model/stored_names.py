"""Names that releases have stored in recordings or published in JSON. They must not change, whatever the code calls them."""

from __future__ import annotations

from typing import Final

PEER_LIVENESS_FIELDS: Final = {"liveness": "hearing", "receives_us": "hears_us", "statuses": "stances"}
STALLED_TAG: Final = "StoodStill"
STEP_DOWN_REASONS_TAG: Final = "Parting"
HEARTBEAT_CHANNEL_SUBJECT: Final = "the second way"
