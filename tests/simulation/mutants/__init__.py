"""Defects of past releases, as mutants of the shipped code. The workload must find each without a scenario for it.

Each .diff file holds one mutant in the format of `rayrdma.laboratory.mutants.diff`. Its header has a regular expression
for the violations that the defect causes, and then a description. Each hunk must occur exactly once in the whole
package.
"""
