"""Makes a caller reach an actor through tunnels, as it would behind a firewall."""

from rayrdma.framework.caller.remote import sender
from rayrdma.framework.caller.sessions.placement_dialers import TunnelDialer
from rayrdma.framework.caller.sessions.session_pool import SessionPool


def put_behind_firewall(*handles):
    """Send these handles' next calls through tunnels. No call may be in flight."""
    for handle in handles:
        log = handle._info.log
        dialer = TunnelDialer(log.name, log.spec.birth, log.gateways.query("shares"), log.gateways.known_gateways)
        log.callers = handle._info.callers = SessionPool(log.name, dialer, instance_id=log.spec.birth)
        sender.sender.channels.pop(log.spec.birth, None)
