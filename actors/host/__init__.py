"""The live engine: runs the protocol processes of one *host*, which is one OS process. It makes no Ray calls.

A run costs what its graph and its messages cost, by these rules:

    X1  Links belong to hosts. A broadcast crosses each link once and, if immutable, is decoded once. A host speaks
        only for its own processes (`router`).
    X2  A process is connected only to the memories that it reaches, in a large run on first use (`connections`).
    X3  Only a process with an event takes a turn, and no process starves another (`scheduler`, `hosted_process`).
    X4  A host has one failure detector, and none if the protocol elects nobody (`detector`).
    X5  A round starts when every link is up. A link slows its sender down, and drops nothing (`channel`).
    X6  A host with one process runs the same code.
    X7  Partitions and links only hold traffic back, and a run without them does not pay (`network`, `link_router`).

`process_group` puts these parts together. A host's id is that of its first process.
"""
