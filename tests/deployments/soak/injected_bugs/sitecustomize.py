"""Deliberate bugs for the soak test to detect. Python imports this module at startup if its directory is in ``PYTHONPATH``."""

import os
from itertools import count


def keeps_the_address():
    """A backup does not remove the VIP, so two nodes hold it."""
    from relevo.host.network.addresses import AddressTable

    AddressTable.remove = lambda self, address, survivors=(): None


def no_announcement():
    """A master sends no gratuitous ARP, so neighbours keep sending to the previous master."""
    from relevo.host.sockets.garp_sender import GarpSender

    GarpSender.send = lambda self, link, address, router=False: ""


def forgets_connections():
    """Synced connections are received but not added to the table."""
    from relevo.host.sockets.sync_socket import SyncReceiver

    receive = SyncReceiver.receive
    SyncReceiver.receive = lambda self, limit: ((message[:60], sender) for message, sender in receive(self, limit))


def leaks():
    """Each health check result leaks memory."""
    from relevo.fsm.check import CheckMachine

    left = []
    receive = CheckMachine.receive

    def leaking(self, *given):
        left.append(os.urandom(20_000))
        return receive(self, *given)

    CheckMachine.receive = leaking


def loses_notifications():
    """Every third notify script is skipped."""
    from relevo.alerts.notify_scripts import Notifier

    numbers = count()
    run = Notifier.run

    def losing(self, subject, script, *arguments, **options):
        if script is not None and next(numbers) % 3:
            run(self, subject, script, *arguments, **options)

    Notifier.run = losing


_name = os.environ.get("RELEVO_BREAKAGE", "")
if _name:
    try:
        globals()[_name]()
    except BaseException as error:  # Python would otherwise ignore the error and start without the bug
        os.write(2, f"cannot inject bug {_name}: {error!r}\n".encode())
        os._exit(3)
