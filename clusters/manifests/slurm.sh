#!/bin/bash
# Runs a command on the first of three machines, with a Ray on all of them that ends with it:
#   sbatch clusters/manifests/slurm.sh python examples/jobs.py
#SBATCH --nodes=3
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=4
#SBATCH --exclusive

# The first address in the input that is neither a loopback nor one of a single link; fails if there is none.
reachable() { awk '$1 ~ /[.:]/ && $1 !~ /^(127\.|169\.254\.|::1$|::ffff:127\.|fe80:)/ && !found++ {print $1} END {exit !found}'; }

# On Debian and Ubuntu a machine's own name is 127.0.1.1 to itself, and Ray would start no head. Then ask the other
# machines for its address. If they do not know the name either, take the first address that the machine has.
head=$(getent ahosts "$SLURMD_NODENAME" | reachable ||
    srun getent ahosts "$SLURMD_NODENAME" 2>/dev/null | reachable ||
    hostname -I | tr ' ' '\n' | reachable) || {
    echo "$SLURMD_NODENAME has no address that other machines can reach; give it one, in DNS or /etc/hosts" >&2
    exit 69
}
[[ $head == *:* ]] && head=[$head]

# From Ray 2.61 no head starts without a token. Unless you name one, it is your own, or else a new one for this job.
export RAY_AUTH_MODE=${RAY_AUTH_MODE:-token}
if [[ $RAY_AUTH_MODE == token && -z $RAY_AUTH_TOKEN$RAY_AUTH_TOKEN_PATH ]]; then
    RAY_AUTH_TOKEN=$(cat ~/.ray/auth_token 2>/dev/null || od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
    export RAY_AUTH_TOKEN
fi

export RAY_core_worker_internal_heartbeat_ms=50 # calls wait shorter for a dead process
# symmetric-run ends with 0 where Ray did not start, so the command removes a file when it begins.
waiting=$(mktemp) || exit
trap 'rm -f "$waiting"' EXIT
srun --export=ALL --cpus-per-task="$SLURM_CPUS_PER_TASK" \
    ray symmetric-run --address "$head:6379" --min-nodes "$SLURM_JOB_NUM_NODES" \
    --num-cpus "$SLURM_CPUS_PER_TASK" -- sh -c 'rm "$0" && exec "$@"' "$waiting" "$@" || exit
if [[ -e $waiting ]]; then
    echo "Ray did not start on $SLURMD_NODENAME, so $1 was not run; the lines above say why" >&2
    exit 69
fi
