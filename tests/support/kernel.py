"""Boot real kernels for tests. Each has the host's file system as its root, runs one script as root, and powers off.

The default is Debian's user-mode-linux: Linux 6.1 as a process, with IPVS and all its schedulers. It boots in a second. It has
one CPU, no BPF JIT compiler and no BTF, and its verifier assumes a CPU without unaligned access, so any other kernel accepts an
eBPF program that this one accepts. The other kernels are downloaded at their first use.

The modules are not in the ``modprobe`` search path, and the host may have no ``/lib/modules`` to mount them on. A wrapper mounted
over ``modprobe`` therefore passes a different root directory; the kernel calls the wrapper too.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.scale import FRESH, FULL, sized
from tests.support.network import PATH
from tests.support.qemu import CLOCK, FASTER_KERNEL, MACHINES
from tests.support.waiting import wait_until

BOOT: Final = """#!/bin/sh
export PATH={path} HOME=/root TMPDIR=/run/tmp {size}
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t tmpfs tmpfs /run
mkdir -p /run/tmp /run/uml/lib/modules /run/uml/bin /dev/shm
ln -s {modules}/$(uname -r) /run/uml/lib/modules/
printf '#!/bin/sh\\nexec /run/uml/bin/modprobe -d /run/uml "$@"\\n' > /run/uml/modprobe
chmod 755 /run/uml/modprobe
modprobe=$(command -v modprobe) && cp $modprobe /run/uml/bin/ && mount --bind /run/uml/modprobe $modprobe
mount -t bpf bpf /sys/fs/bpf
ip link set lo up
cd {directory}
echo BEGIN
{command}
echo "END $?"
echo o > /proc/sysrq-trigger
sleep 9
"""
ROOT: Final = Path(__file__).parents[2]
"""The project's root directory."""
CONTAINED: Final = ("setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
"""Run in a PID namespace that is killed with the tests. A user-mode kernel consists of many processes in separate sessions, which
would otherwise survive their parent.
"""
LIMIT_S: Final = 1200.0
"""Timeout for one command."""
AT_ONCE: Final = sized(1, 2)
"""The number of kernels that run at the same time. Under ``make proof``, no other tests need the second CPU."""
PYTEST = (sys.executable, "-m", "pytest", "-q", "-rs", "--color=no", "-p", "no:cacheprovider")
SOURCE_NAT_MODULES: Final = (
    "iptable_nat",
    "xt_MASQUERADE",
    "xt_nat",
    "xt_addrtype",
    "xt_comment",
    "xt_conntrack",
    "xt_mark",
    "xt_statistic",
)
"""Nodes in one kernel share its iptables lock. A node that held the lock while these load would block the others."""
DOWNLOADS: Final = Path("/var/cache/relevo-kernels")
USER_MODE_OPTIONS: Final = ("mem=2G", "root=/dev/root", "rootfstype=hostfs", "rw", "con=null", "con0=fd:0,fd:1", "quiet")


@dataclass(frozen=True)
class Kernel:
    modules: Path
    """The directory that corresponds to ``/lib/modules``."""
    command: Callable[[Path], list[str]]
    """Returns the command that boots the kernel with a script as its first process."""


def installed_kernel() -> Kernel:
    """Return user-mode Linux 6.1."""
    program = shutil.which("linux.uml", path=PATH)
    assert program is not None, "linux.uml is not installed"

    def command(script: Path) -> list[str]:
        return ["env", *_registers(script.parent), program, *USER_MODE_OPTIONS, "rootflags=/", f"init={script}"]

    return Kernel(Path("/usr/lib/uml/modules"), command)


def recent_kernel() -> Kernel:
    """Return the user-mode Linux of Debian testing, which has tcx, VLANs, bonding, VRF and ipvlan, but no firewall for IP.

    It intercepts system calls with seccomp instead of ptrace, and therefore starts programs about twice as fast as the others.
    """
    return _downloaded_user_mode_kernel("forky", options=("seccomp=on",), needs_register_workaround=False)


def debian_13_kernel() -> Kernel:
    """Return user-mode Linux 6.12, the newest one with iptables, which source NAT needs."""
    return _downloaded_user_mode_kernel("trixie", options=(), needs_register_workaround=True)


def _downloaded_user_mode_kernel(suite: str, *, options: tuple[str, ...], needs_register_workaround: bool) -> Kernel:
    """The kernel needs a newer C library than the host has, so it runs in its own root directory."""
    root = _download(suite, "user-mode-linux")
    enter = 'mount --rbind / "$0/host" && mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" "$@"'

    def command(script: Path) -> list[str]:
        environment = ["/bin/busybox", "env", "HOME=/tmp"]
        if needs_register_workaround:
            environment += _registers(script.parent, prefix="/host")
        kernel = ["/usr/bin/linux.uml", *USER_MODE_OPTIONS, *options, "hostfs=/host", f"init={script}"]
        return ["unshare", "--mount", "sh", "-c", enter, str(root), *environment, *kernel]

    return Kernel(root / "usr/lib/uml/modules", command)


def emulated_kernel() -> Kernel:
    """Return Debian's standard Linux 6.1 in QEMU. It is slow, but has the options that user-mode Linux lacks."""
    root = _download("bookworm", "linux-image-amd64")
    emulator, machine, console = MACHINES["amd64"]

    def command(script: Path) -> list[str]:
        options = f"""
            {machine} {CLOCK} -m 2G -nodefaults -display none -no-reboot -serial stdio
            -kernel {root}/kernel -initrd {root}/initramfs -append 'console={console} quiet panic=-1 {FASTER_KERNEL} -- {script}'
            -virtfs local,path=/,mount_tag=host,security_model=none,multidevs=remap
        """
        return [emulator, *shlex.split(options)]

    return Kernel(root / "lib/modules", command)


def _download(suite: str, package: str) -> Path:
    root = DOWNLOADS / f"{suite}-{package}"
    run_download([Path(__file__).with_name("download-kernel"), suite, package, root])
    return root


def run_download(command: list[str | Path]) -> None:
    """Run a command that needs a package mirror. Only the main process of pytest has a route to it."""
    if "PYTEST_XDIST_WORKER" in os.environ:
        command = ["nsenter", "--net", f"--target={os.getppid()}", *command]
    subprocess.run(command, timeout=LIMIT_S, check=True)


@dataclass(frozen=True)
class CommandResult:
    """Exit status and output of a command."""

    status: int
    output: str


class Kernels:
    """Runs commands in the background, each in a new kernel."""

    def __init__(self, kernel: Kernel, commands: dict[str, list[str]], other_kernels: dict[str, Kernel] | None = None) -> None:
        """Start ``commands``, which are keyed by name, with the project root as the working directory.

        Each command runs in ``kernel``, unless ``other_kernels`` has its name.
        """
        self._temporary = tempfile.TemporaryDirectory(prefix="relevo-uml-", ignore_cleanup_errors=True)
        self._directory = Path(self._temporary.name)
        steps = []
        for number, (name, command) in enumerate(commands.items()):
            chosen = (other_kernels or {}).get(name, kernel)
            boot = self._directory / f"boot-{number}"
            size = f"RELEVO_FULL={int(FULL)} RELEVO_FRESH={FRESH}"
            directory, path = shlex.quote(str(ROOT)), shlex.quote(PATH)
            script = BOOT.format(path=path, size=size, modules=chosen.modules, directory=directory, command=shlex.join(command))
            boot.write_text(script)
            boot.chmod(0o755)
            output = shlex.quote(str(self._output(name)))
            limited = shlex.join(["timeout", "--signal=KILL", str(LIMIT_S), *chosen.command(boot)])
            steps.append(
                f"taskset --cpu-list {_cpu_of_slot()} {limited} </dev/null >{output}.part 2>&1; mv {output}.part {output}"
            )
        listing = self._directory / "steps"
        listing.write_text("\0".join(steps))
        self._limit_s = LIMIT_S * (len(commands) + 1)
        xargs = ["xargs", "-0", "-a", listing, "-n1", f"-P{AT_ONCE}", "--process-slot-var=SLOT"]
        self._process = subprocess.Popen([*CONTAINED, *xargs, "sh", "-c"])

    def _output(self, name: str) -> Path:
        return self._directory / f"{name}.out"

    def has_ended(self, name: str) -> bool:
        """Return whether a command has finished."""
        return self._output(name).exists()

    def wait(self, name: str) -> CommandResult:
        """Wait until a command has finished; return its result."""
        output = self._output(name)
        wait_until(lambda: output.exists() or self._process.poll() is not None, self._limit_s, f"{name} ends", interval_s=0.2)
        assert output.exists(), "the process that runs the kernels died"
        text = output.read_text(errors="replace")
        found = re.search(r"^BEGIN\r?\n(.*)^END (\d+)\r?$", text, re.DOTALL | re.MULTILINE)
        assert found, text[-6000:]
        return CommandResult(int(found[2]), found[1].replace("\r\n", "\n"))

    def close(self) -> None:
        """Kill the running kernels; the others are not started."""
        self._process.kill()
        self._process.wait()
        self._temporary.cleanup()


def run_with_ipvs(command: list[str], kernel: Callable[[], Kernel] = installed_kernel) -> CommandResult:
    """Run one command in a new kernel that has loaded IPVS and IPv6, and wait for its result."""
    with_modules = ["sh", "-c", '{ [ -e /proc/net/if_inet6 ] || modprobe ipv6; } && modprobe ip_vs && exec "$@"', "sh", *command]
    with contextlib.closing(Kernels(kernel(), {"command": with_modules})) as kernels:
        return kernels.wait("command")


def _cpu_of_slot() -> str:
    """Return a shell expression that selects another CPU for each test process, and for each of its two kernels.

    Every system call and page fault switches between two processes of the host. That is about twice as fast on one CPU.
    """
    cpus = sorted(os.sched_getaffinity(0))
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    first, second = (cpus[(worker + slot) % len(cpus)] for slot in (0, 1))
    return f"$((SLOT == 0 ? {first} : {second}))"


@functools.cache
def _registers(directory: Path, prefix: str = "") -> list[str]:
    """Build the workaround for recent CPUs (``registers.c``); return the LD_PRELOAD setting that loads it."""
    library = directory / "registers.so"
    compiler = [sys.executable, "-m", "ziglang", "cc", "-shared", "-fPIC", "-O2", "-o", str(library)]
    built = subprocess.run([*compiler, str(ROOT / "tests/uml/registers.c")], capture_output=True, check=False)
    return [f"LD_PRELOAD={prefix}{library}"] if built.returncode == 0 else []
