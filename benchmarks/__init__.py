"""The scripts that measure the figures of the manual. They use helpers from tests/, and are not shipped."""
