"""Drop-in replacements for the keepalived and ipvsadm commands."""
