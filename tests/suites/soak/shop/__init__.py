"""The application that runs during the soak. Its settings come from the manual."""
