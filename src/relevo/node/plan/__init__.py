"""Lists the steps of a reload, for ``relevo plan`` before it and for ``relevo reload`` after it.

A plan is a rehearsal: the new configuration is applied to a copy of the director or balancer, which decides with the same code as
the original. The same functions then describe the effects of the copy, or those of the real reload.
"""
