# Leads an agent's process group, and ends it once standard input has a line (at once) or closes (gracefully). The input also
# closes if loadgen is killed. $1 is an entry of the agent's environment, which finds processes that left the group.
trap '' HUP INT TERM
marker=$1
marked() { grep -lzxF -e "$marker" /proc/[0-9]*/environ | cut -d/ -f3; }
if ! read -r _; then
    kill -s TERM $(marked) 0
    tries=20
    while sleep 0.1 && [ $((tries -= 1)) -gt 0 ] && [ -n "$(marked)" ]; do :; done
fi
kill -s KILL $(marked) 0
