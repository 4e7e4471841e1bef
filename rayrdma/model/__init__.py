"""The message-and-memory model with permissions (P19, section 3). It has no I/O, clock or randomness of its own.

Citations in this package and in `rayrdma.protocols`: P19 is "The Impact of RDMA on Agreement" (Aguilera et al., PODC
2019), and P18 is "Passing Messages while Sharing Memory" (Aguilera et al., PODC 2018).
"""
