"""The verbs transport: processes access memories through an RDMA device, in hardware or in software.

`agent` explains how queue pairs are assigned and how a permission is revoked, `layout` how torn registers are avoided,
and `lines` what each work completion means. Importing this package does not import pyverbs; `here.open_device` does.
"""
