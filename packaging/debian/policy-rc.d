#!/bin/sh
# Debian packages call this before they start or stop a service (/usr/share/doc/init-system-helpers/README.policy-rc.d.gz). While
# keepalived.service is an alias of Relevo, the keepalived package can be installed, upgraded or removed without stopping Relevo.
case " $* " in
    *" keepalived "* | *" keepalived.service "*)
        case $(readlink /etc/systemd/system/keepalived.service) in
            */relevo-keepalived.service) exit 101 ;;
        esac ;;
esac
