#!/bin/sh
# Report how full this directory's disk is. The output answers the turn's question, if it has one.
set -eu

limit=$(sed -n 's/^- limit in percent: //p' NOTES.md)
used=$(df -P . | awk 'NR == 2 { print $5 + 0 }')

# An alert wakes every teammate, so a file records that it has been raised.
if [ "$used" -lt "$limit" ]; then
    rm -f alerted
elif [ ! -e alerted ]; then
    peer message alert "The disk is $used % full." --severity critical >&2
    touch alerted
fi
echo "The disk is $used % full."
