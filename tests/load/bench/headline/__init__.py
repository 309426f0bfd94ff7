"""The sections `headline` and `rates` of tests/bench."""
