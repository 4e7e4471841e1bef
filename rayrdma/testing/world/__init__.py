"""The simulated operating system and Ray that the framework runs on in a simulation. This package is private."""
