"""``relevo top``. ``command`` owns the terminal and the threads; ``screen`` and the other modules do no I/O."""
