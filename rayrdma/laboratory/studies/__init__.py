"""The laboratory's studies. Each module or subpackage holds one command's measurements and their presentation."""
