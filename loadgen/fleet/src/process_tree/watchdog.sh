# Leads a process group, and ends it once standard input has a line (at once) or closes (gracefully). The input also
# closes if loadgen is killed. $1 is an entry of the group's environment, which finds processes that left the group.
trap '' HUP INT TERM
marker=$1
marked() { grep -lzxF -e "$marker" /proc/[0-9]*/environ | cut -d/ -f3; }
if ! read -r _; then
    kill -s TERM $(marked) 0
    tries=20
    while sleep 0.1 && [ $((tries -= 1)) -gt 0 ] && [ -n "$(marked)" ]; do :; done
fi
# A killed process holds its locks and ports until its last thread has ended, and the next agent may need them.
processes=$(marked)
kill -s KILL $processes
tries=500
for process in $processes; do
    while grep -q '^State:.[^ZX]' /proc/"$process"/task/*/status && [ $((tries -= 1)) -gt 0 ]; do sleep 0.01; done
done
kill -s KILL 0
