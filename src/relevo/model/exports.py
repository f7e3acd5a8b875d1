"""The classes that can be imported from ``relevo.model`` itself."""

from relevo.model.auth_hmac import AuthHmac, HmacKey, HmacMode
from relevo.model.checks import Check, HttpCheck, TcpCheck, Url
from relevo.model.configuration import Configuration, GlobalDefs, LinkDelay, Mail, PlaneTimeouts, SyncDaemon
from relevo.model.endpoint import Endpoint, Protocol, ServiceKey
from relevo.model.script import Script
from relevo.model.server_states import ServerMode
from relevo.model.services import (
    FloodProtectionSettings,
    Forwarding,
    RealServer,
    ServerOverride,
    Tunnel,
    TunnelChecksum,
    TunnelKind,
    VirtualServer,
)
from relevo.model.sysctls import Sysctl
from relevo.model.tracker_kinds import TrackerKind
from relevo.model.trackers import ParameterMatch, Tracked, Trackers, TrackFile, TrackProcess, VrrpScript
from relevo.model.vrrp import (
    Authentication,
    AuthenticationType,
    GarpPace,
    GarpPolicy,
    LinkKind,
    SyncGroup,
    VirtualAddress,
    VirtualLink,
    VrrpInstance,
    VrrpNotify,
    VrrpTransport,
)
