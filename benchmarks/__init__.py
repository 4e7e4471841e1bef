"""The scripts that measure the figures of docs/benchmarks.md. They use helpers from tests/, and are not shipped."""
