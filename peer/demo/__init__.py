"""The `peer demo` scenarios (`run`, `clusters`) and the sample network (`sample`)."""
