"""Find out whether a passed check depends on changed tests, or on being repeated."""
