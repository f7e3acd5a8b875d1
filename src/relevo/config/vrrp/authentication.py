"""The ``authentication`` and ``auth_hmac`` blocks of an instance: a password in each advert of version 2, or signed adverts.

::

    authentication {
        auth_type PASS
        auth_pass s3cret
    }

It guards against misconfigured routers, not against attackers: any host on the LAN can read the password. RFC 3768 removed it,
but most configurations still have it. ``auth_hmac`` provides real protection.

``auth_hmac`` works as in keepalived 2.4 and later::

    auth_hmac {
        key 1 file:/etc/relevo/vrrp.key
        key 2 hex:00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff
        active_key 1
        mode enforce
    }

Multiple keys allow rotation without an interruption: add the new key on all nodes, then make it active on each. A file without a
usable ``active_key`` is rejected entirely. keepalived continues without signatures in that case, so its peers drop its adverts
and it accepts forged ones.
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, Located, choice, integer, text
from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import defaults_of
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.text.diagnostics import Severity
from relevo.model import Authentication, AuthenticationType
from relevo.model.auth_hmac import MAX_KEY, MIN_KEY, AuthHmac, HmacKey, HmacMode, hmac_secret
from relevo.non_utf8 import encode_lossless

# -- authentication ----------------------------------------------------------------------------------------------------

SECRET_LENGTH: Final = 8
"""Length of the secret in an advert, in bytes (RFC 2338 §5.3.10)."""

AUTH_TYPE: Final = Keyword(
    "auth_type",
    choice(tuple(AuthenticationType), "an authentication type"),
    "VRRPv2 authentication type; `PASS`: a clear-text password in each advert; `AH`: an IPsec Authentication Header",
)
AUTH_PASS: Final = Keyword(
    "auth_pass", text("a secret"), f"shared secret for VRRPv2 authentication; only the first {SECRET_LENGTH} bytes are used"
)
AUTHENTICATION: Final = Keyword(
    "authentication",
    in_braces(Block("authentication", (AUTH_TYPE, AUTH_PASS))),
    "authentication of adverts with a shared secret; VRRPv2 only",
    repeat=Repeat.JOIN,
)


def authentication(fields: Fields, version: int, *, in_udp: bool) -> Authentication | None:
    """Return the authentication of an instance's adverts, or ``None`` if it is absent or unusable."""
    block: Fields | None = fields.given(AUTHENTICATION)
    if block is None:
        return None
    kind, secret = block.given(AUTH_TYPE), block.given(AUTH_PASS)
    if kind is None:
        message = "the authentication block has no valid auth_type: adverts are not authenticated"
        block.report(Severity.ERROR, "", message, "write auth_type PASS")
        return None
    if secret is None:
        message = "the authentication block has no auth_pass: adverts are not authenticated"
        block.report(Severity.ERROR, "", message, "write auth_pass <secret>")
        return None
    if version == 3:
        message = "VRRPv3 has no authentication: the block is ignored"
        fields.report(Severity.WARNING, AUTHENTICATION.key, message, "remove the block, or write version 2")
        return None
    if len(encode_lossless(secret)) > SECRET_LENGTH:
        message = f"only the first {SECRET_LENGTH} bytes of auth_pass are used, as in keepalived"
        hint = f"shorten it to {SECRET_LENGTH} bytes, the size of the field in an advert"
        block.report(Severity.WARNING, AUTH_PASS.key, message, hint, public=True)
    if kind == AuthenticationType.AH and in_udp:
        message = "auth_type AH cannot be used with the UDP transport: the block is ignored"
        fields.report(Severity.ERROR, AUTHENTICATION.key, message, "write auth_type PASS, or remove vrrp_transport")
        return None
    return Authentication(AuthenticationType(kind), secret)


# -- auth_hmac ---------------------------------------------------------------------------------------------------------

WINDOW_ADVERTS: Final = 3
"""keepalived's default window is three advert intervals, and at least five seconds."""
MIN_WINDOW_S: Final[int] = defaults_of(AuthHmac)["time_window_s"]
MAX_WINDOW_S: Final = 300

NUMBER: Final = integer(1, 255, "a key number", lenient=False)


def _key(cursor: Cursor) -> tuple[Located[HmacKey], ...]:
    number = NUMBER.read(cursor)
    given = cursor.word("a key")
    if given.startswith("file:"):
        if not given.startswith("file:/"):
            raise cursor.reject("the key file must have an absolute path", "write file:/full/path", word=2)
        return (Located(HmacKey(number, file=given.removeprefix("file:")), cursor.statement),)
    secret = hmac_secret(encode_lossless(given))
    if not secret:
        message = f"key {number} is ignored: it must have {MIN_KEY} to {MAX_KEY} bytes, or twice as many digits after 'hex:'"
        raise cursor.reject_secret(message, "generate one with: echo hex:$(openssl rand -hex 32)", word=2)
    return (Located(HmacKey(number, secret), cursor.statement),)


KEYS: Final = Keyword(
    "key",
    Argument(_key, "N hex:DIGITS | N file:PATH | N TEXT"),
    "numbered HMAC key for adverts, as hexadecimal digits, a file or text; it must be identical on all nodes",
    repeat=Repeat.JOIN,
)
ACTIVE_KEY: Final = Keyword(
    "active_key", NUMBER, "number of the key with which this node signs its adverts", default_text="none (required)"
)
ANTI_REPLAY: Final = Keyword(
    "anti_replay",
    choice(("time", "monotonic"), "a replay protection mode"),
    "replay protection for signed adverts; `time`: drop adverts signed outside `time_window`, which requires "
    "synchronised clocks; `monotonic`: drop only adverts signed before the last accepted one",
    default="time",
)
TIME_WINDOW: Final = Keyword(
    "time_window",
    integer(1, MAX_WINDOW_S, "a time window", "s"),
    "maximum clock difference between nodes that `anti_replay time` tolerates",
    default_text=f"{WINDOW_ADVERTS} times advert_int, at least {MIN_WINDOW_S}",
)
MODE: Final = Keyword(
    "mode",
    choice(tuple(HmacMode), "a mode"),
    "enforcement of advert signatures; `receive-only`: verify signatures but do not sign; `permissive`: sign, and "
    "accept unsigned adverts; `enforce`: sign, and drop unsigned adverts",
)

AUTH_HMAC: Final = Keyword(
    "auth_hmac",
    in_braces(Block("auth_hmac", (KEYS, ACTIVE_KEY, ANTI_REPLAY, TIME_WINDOW, MODE), (AuthHmac,))),
    "sign adverts with HMAC-SHA256, and protect them against replay",
    repeat=Repeat.JOIN,
)


def auth_hmac(fields: Fields, advert_interval_s: float, *, strict: bool) -> AuthHmac | None:
    """Return the HMAC settings of an instance, or ``None`` if it has no block or no signing key."""
    block: Fields | None = fields.given(AUTH_HMAC)
    if block is None:
        return None
    keys = _keys(block)
    active = block.given(ACTIVE_KEY)
    if active not in keys:
        missing = "no active_key" if active is None else f"no usable key for active_key {active}"
        hint = f"write active_key {min(keys)}" if keys else "add a line: key 1 hex:DIGITS"
        block.report(Severity.FATAL, ACTIVE_KEY.key, f"auth_hmac has {missing}: the configuration is rejected", hint)
        return None
    mode = HmacMode(block.effective(MODE))
    if strict and mode is not HmacMode.ENFORCE:
        block.report(Severity.WARNING, MODE.key, "strict mode requires mode enforce: enforce is used", "write mode enforce")
        mode = HmacMode.ENFORCE
    if mode is not HmacMode.ENFORCE:
        message = f"mode {mode.value} accepts unsigned adverts, so an attacker can still forge them"
        block.report(Severity.NOTE, MODE.key, message, "set mode enforce as soon as all nodes sign their adverts")
    return AuthHmac(tuple(keys.values()), active, mode, _window(block, advert_interval_s))


def _keys(block: Fields) -> dict[int, HmacKey]:
    """Return the keys by number. Of duplicates, the first is used."""
    keys: dict[int, HmacKey] = {}
    for key in block.given(KEYS, ()):
        number = key.value.number
        if number in keys:
            message = f"duplicate key number {number}: ignored"
            block.diagnostics.add(Severity.ERROR, key.at.position(1), message, "give each key its own number", KEYS.key)
        keys.setdefault(number, key.value)
    return keys


def _window(block: Fields, advert_interval_s: float) -> int:
    if block.effective(ANTI_REPLAY) == "monotonic":
        if TIME_WINDOW.key in block:
            message = "time_window has no effect with anti_replay monotonic"
            block.report(Severity.WARNING, TIME_WINDOW.key, message, "remove one of the two")
        return 0
    default = min(MAX_WINDOW_S, max(MIN_WINDOW_S, int(WINDOW_ADVERTS * advert_interval_s)))
    return block.given(TIME_WINDOW, default)
