"""The task of python_workers.py, for Django."""
