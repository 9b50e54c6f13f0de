"""Real programs from Debian's packages: their images, their Compose projects and their clients."""
