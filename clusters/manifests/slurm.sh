#!/bin/bash
# Start Ray on three nodes, run a command on the first, and stop Ray when the command exits:
#   sbatch clusters/manifests/slurm.sh python examples/jobs.py
#SBATCH --nodes=3
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=4
#SBATCH --exclusive
# Request all of each node's memory, which --exclusive does not. Files in /dev/shm count against the job's limit.
#SBATCH --mem=0

# Print the first address on stdin that is neither loopback nor link-local. Fail if there is none.
reachable() { awk '$1 ~ /[.:]/ && $1 !~ /^(127\.|169\.254\.|::1$|::ffff:127\.|fe80:)/ && !found++ {print $1} END {exit !found}'; }

# On Debian and Ubuntu a host resolves its own name to 127.0.1.1, and Ray would not start a head there. In that case
# resolve the name on the other nodes. If that fails too, use the first address of this host.
head=$(getent ahosts "$SLURMD_NODENAME" | reachable ||
    srun getent ahosts "$SLURMD_NODENAME" 2>/dev/null | reachable ||
    hostname -I | tr ' ' '\n' | reachable) || {
    echo "$SLURMD_NODENAME has no address that other machines can reach; give it one, in DNS or /etc/hosts" >&2
    exit 69
}
[[ $head == *:* ]] && head=[$head]

# Ray 2.61 and later require a token. If none is configured, use ~/.ray/auth_token, or generate one for this job.
export RAY_AUTH_MODE=${RAY_AUTH_MODE:-token}
if [[ $RAY_AUTH_MODE == token && -z $RAY_AUTH_TOKEN$RAY_AUTH_TOKEN_PATH ]]; then
    RAY_AUTH_TOKEN=$(cat ~/.ray/auth_token 2>/dev/null || od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
    export RAY_AUTH_TOKEN
fi

export RAY_core_worker_internal_heartbeat_ms=50 # calls notice a dead process sooner
# Without RAY_ADDRESS, an experiment or a sweep would start a private Ray on the first node and leave the others idle.
export RAY_ADDRESS=$head:6379
# symmetric-run exits with 0 even if Ray fails to start. To detect that, the command first deletes a marker file.
waiting=$(mktemp) || exit
trap 'rm -f "$waiting"' EXIT
srun --export=ALL --cpus-per-task="$SLURM_CPUS_PER_TASK" \
    ray symmetric-run --address "$RAY_ADDRESS" --min-nodes "$SLURM_JOB_NUM_NODES" \
    --num-cpus "$SLURM_CPUS_PER_TASK" -- sh -c 'rm "$0" && exec "$@"' "$waiting" "$@" || exit
if [[ -e $waiting ]]; then
    echo "Ray did not start on $SLURMD_NODENAME, so $1 was not run; the lines above say why" >&2
    exit 69
fi
