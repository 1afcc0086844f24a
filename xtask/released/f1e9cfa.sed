# A private file that its tests include.
s#loadgen/fleet/src/process/#loadgen/base/src/process/#
