"""Lists the steps of a reload, for ``relevo plan`` before it and for ``relevo reload`` after it.

A plan is a dry run: the new configuration is applied to a copy of the VRRP engine or the balancer, which runs the same code as
the original. The same functions then describe the effects of the copy, or those of the real reload.
"""
