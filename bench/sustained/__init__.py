"""Minutes of traffic from 100,000 client addresses through a synchronised pair. See ``python -m bench.sustained --help``."""
