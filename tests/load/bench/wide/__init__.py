"""The section `wide` of tests/bench."""
