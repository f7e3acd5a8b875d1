"""``relevo doctor``. Most nodes have no virtual server, and do not import ``data_planes``."""
