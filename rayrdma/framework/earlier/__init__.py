"""All that only reads the data of earlier releases."""
