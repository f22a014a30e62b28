"""One module per suite; `make acceptance SUITE=name` runs it."""
