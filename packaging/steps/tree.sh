# The installed files that the Debian package and the RPM share.
#
# /usr/lib/relevo is a Python environment without pip. Each package links its bin/python3 to the distribution's Python.

assemble_tree() { # ARCHITECTURE ROOT
    local root=$2 share=$2/usr/share
    assemble_environment "$1" "$root/usr/lib/relevo"
    add_command "$root" relevo relevo.cli.main
    add_command "$root" relevo-ipvsadm relevo.compat.ipvsadm.program
    add_command "$root" relevo-keepalived relevo.compat.keepalived.program
    install -m 755 -t "$root/usr/lib/relevo" packaging/hooks/*
    install -D -m 644 -t "$root/usr/lib/systemd/system" packaging/systemd/*.service
    install -D -m 644 -t "$root/usr/lib/sysusers.d" packaging/sysusers.d/relevo.conf
    install -D -m 644 -t "$share/dbus-1/system.d" packaging/dbus/relevo.conf
    add_completion bash "$share/bash-completion/completions/relevo"
    add_completion fish "$share/fish/vendor_completions.d/relevo.fish"
    add_completion zsh "$share/zsh/site-functions/_relevo"
    cp -r "$work"/wheel/*.data/data/share/man "$share/"
    gzip -9n "$share"/man/man*/*
    mkdir -p "$share/doc/relevo"
    cp -r packaging/monitoring examples README.md CHANGELOG.md SECURITY.md docs "$share/doc/relevo/"
    rm "$share/doc/relevo/docs/conf.py" "$share/doc/relevo/monitoring/alerts.test.yml"
}

assemble_environment() { # ARCHITECTURE DIRECTORY
    # All Python versions share one library directory. Its path is the same in every build, because a running daemon imports from
    # it during an upgrade.
    local site=$2/lib/python3.11/site-packages minor
    install_libraries "$1"
    mkdir -p "$site" "$2/bin"
    printf 'home = /usr/bin\ninclude-system-site-packages = false\n' >"$2/pyvenv.cfg"
    ln -s python3 "$2/bin/python"
    for minor in $(seq 12 "$newest"); do
        mkdir -p "$2/lib/python3.$minor/site-packages"
        echo ../../python3.11/site-packages >"$2/lib/python3.$minor/site-packages/relevo.pth"
    done
    cp -r "$work/libraries-$1"/* "$work"/wheel/{relevo,*.dist-info} "$site/"
    rm -r "${site:?}/bin" "$site"/*.dist-info/RECORD # they depend on the build directory
    # rich needs these only to highlight code and Markdown, which the lab never prints. They would be a fifth of the package.
    rm -r "$site"/{pygments,markdown_it,mdurl}* "$site"/aiosmtpd/{docs,tests,qa} "$site"/jeepney/{tests,io/tests}
    # Bytecode depends on the Python version, so hooks/after-install compiles it.
    find "$site" \( -name __pycache__ -o -name .gitignore \) -prune -exec rm -rf {} +
    find "$site" -name '*.so' -exec "${machines[$1]}-linux-gnu-strip" --strip-unneeded {} +
}

add_command() { # ROOT NAME MODULE
    mkdir -p "$1/usr/sbin"
    printf 'from %s import main\n\nmain()\n' "$3" >"$1/usr/lib/relevo/bin/$2"
    printf '#!/bin/sh\nexec /usr/lib/relevo/bin/python3 /usr/lib/relevo/bin/%s "$@"\n' "$2" >"$1/usr/sbin/$2"
    chmod 755 "$1/usr/sbin/$2"
}

add_completion() { # SHELL FILE
    mkdir -p "${2%/*}"
    PYTHONPATH=$work/wheel _RELEVO_COMPLETE=$1_source \
        "$python" -c 'from relevo.cli.commands import relevo; relevo(prog_name="relevo")' >"$2"
}
