# Sourced by packaging/deb and packaging/release: the settings, the work directory and the locked Python packages of a build.
. scripts/progress
umask 022
export LC_ALL=C.UTF-8 TZ=UTC PYTHONHASHSEED=0 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_PROGRESS_BAR=off PIP_NO_COMPILE=1
unset PYTHONDONTWRITEBYTECODE # pip runs several times, and compiling it takes longer than most of these runs
python=${PYTHON:-/usr/bin/python3}
declare -A machines=([amd64]=x86_64 [arm64]=aarch64) # Debian's name of each architecture, and the kernel's

fail() { say "$@"; exit 1; }

require() { # PROGRAM:PACKAGE…: name every missing program, and then exit
    local pair missing=
    for pair in git:git dpkg-deb:dpkg "$python:python3" "$@"; do
        command -v "${pair%:*}" >/dev/null || { missing=1; say "${pair%:*} is missing (Debian: apt-get install ${pair##*:})"; }
    done
    [ -z "$missing" ] || exit 1
    "$python" -I src/relevo/__init__.py # exits if this Python is too old
    "$python" -c 'import ensurepip' 2>/dev/null || fail "Python's module venv is missing (Debian: apt-get install python3-venv)"
}

strip_tool() { # ARCHITECTURE: print its strip as PROGRAM:PACKAGE
    echo "${machines[$1]}-linux-gnu-strip:binutils-${machines[$1]/_/-}-linux-gnu"
}

# Export the last commit, change to that copy, and install the build tools. The results of all steps go to $work/dist.
prepare_build() {
    local minor
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    export SOURCE_DATE_EPOCH
    SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
    native=$(dpkg --print-architecture)
    minor=$("$python" -c 'import sys; print(sys.version_info.minor)')
    newest=$((minor > 14 ? minor : 14)) # the packages run on Python 3.11 to 3.$newest
    mkdir "$work/source" "$work/dist"
    git archive HEAD | tar -x --no-same-permissions -C "$work/source" # root keeps them otherwise, and they would differ
    run_with_progress "creating the build environment" "$python" -m venv "$work/build"
    python=$work/build/bin/python
    cd "$work/source"
    run_with_progress "installing the locked build tools" install_locked packaging/locked/build.txt
    install_libraries "$native"
    echo "$work/libraries-$native" >"$work/build/lib/python3.$minor/site-packages/libraries.pth" # the build runs Relevo
}

install_locked() { # FILE OPTION…
    "$python" -m pip install --require-hashes --only-binary :all: --requirement "$@"
}

# Install Relevo's dependencies in $work/libraries-ARCHITECTURE. pip selects the wheels for the target instead of for this host;
# glibc 2.28 is that of RHEL 8. Compiled modules have the Python version in their names, so several versions can coexist.
install_libraries() { # ARCHITECTURE
    local libraries=$work/libraries-$1 platforms=(--platform=manylinux{_2_28,2014}_"${machines[$1]}") compiled minor
    [ ! -d "$libraries" ] || return 0
    run_with_progress "installing the locked dependencies for $1" \
        install_locked packaging/locked/program.txt "${platforms[@]}" --python-version 3.11 --target "$libraries"
    compiled=$(cd "$libraries" && grep -l '^Tag: cp311-cp311-' ./*.dist-info/WHEEL | sed 's/^..//; s/-.*//; y/_/-/' | paste -sd '|')
    sed -nE "/^($compiled)==/I,/[^\\\\]\$/p" packaging/locked/program.txt >"$work/compiled.txt"
    for minor in $(seq 12 "$newest"); do
        run_with_progress "installing the compiled modules for Python 3.$minor" \
            install_locked "$work/compiled.txt" --no-deps "${platforms[@]}" --python-version "3.$minor" --target "$libraries-$minor"
        (cd "$libraries-$minor" && find . -name '*.so' -exec cp --parents -t "$libraries" {} +)
    done
}

# Build the wheel, unpack it in $work/wheel, and set the versions. Without --wheel, also build the source distribution.
build_wheel() { # OPTION…
    run_with_progress "building the wheel" "$python" -m build --no-isolation --outdir "$work/dist" "$@"
    "$python" -m zipfile --extract "$work"/dist/*.whl "$work/wheel"
    [ -d "$work/wheel/relevo/planes/ebpf/objects" ] || fail "cannot compile the ebpf data plane; 'make bpf' shows the error"
    version=$(basename "$work"/dist/*.whl | cut -d- -f2)
    package_version=$(sed 's/\.dev/~dev/; s/rc/~rc/' <<<"$version") # dpkg and rpm sort a version with ~ before the release
}
