"""Constants of Linux that a Python built with old C headers lacks, as conda-forge's 3.11.0 and 3.12.0 do."""

import os
import socket
import time

CLOCK_BOOTTIME: int = getattr(time, "CLOCK_BOOTTIME", 7)
O_PATH: int = getattr(os, "O_PATH", 0o10000000)
TCP_USER_TIMEOUT: int = getattr(socket, "TCP_USER_TIMEOUT", 18)
