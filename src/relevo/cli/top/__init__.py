"""``relevo top``. ``command`` has the terminal and the threads; ``screen`` and the parts that it draws do no I/O."""
