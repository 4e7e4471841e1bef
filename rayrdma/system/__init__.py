"""What both products need from Linux and Ray: live processes, their failure detector, limits and clocks."""
