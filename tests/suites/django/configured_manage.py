"""The `manage.py` of a project with django-configurations: its main block installs an importer."""

import sys

if __name__ == "__main__":
    from configurations.management import execute_from_command_line

    execute_from_command_line(sys.argv)
