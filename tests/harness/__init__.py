"""What the Python tests of real nodes share. Each suite has a symbolic link to this folder, so its scripts find it."""
