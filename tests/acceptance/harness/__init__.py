"""Shared by the acceptance suites: real processes, driven through the command line."""
