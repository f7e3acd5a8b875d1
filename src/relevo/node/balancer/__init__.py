"""Decision logic for services: health checks, pools, the data plane's table, BGP routes and peers."""
