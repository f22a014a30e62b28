"""Simulates power loss on file systems: unsynced writes are lost, and all later I/O fails.

usage: cut.py SCRATCH_DIR MOUNT_POINT...

Uses the ext4 shutdown ioctl (0x8004587d; value 2 skips the journal flush). On anything but a scratch file system this
would take down the machine's own disk, so all paths are validated before any is shut down.
"""
import fcntl
import os
import struct
import sys

scratch, points = os.path.realpath(sys.argv[1]), [os.path.realpath(point) for point in sys.argv[2:]]
with open("/proc/self/mountinfo") as table:
    mounts = {fields[4]: fields for fields in (line.split() for line in table)}
for point in points:
    fields = mounts.get(point)
    if fields is None or not os.path.ismount(point):
        sys.exit(f"{point} is not a mount point")
    if os.stat(point).st_dev in (os.stat("/").st_dev, os.stat(scratch).st_dev, os.stat(os.path.dirname(point)).st_dev):
        sys.exit(f"{point} is on the same device as /, the scratch directory or its parent directory")
    fs_type, source = fields[fields.index("-") + 1], fields[fields.index("-") + 2]
    if fs_type != "ext4" or not source.startswith("/dev/loop"):
        sys.exit(f"{point} is {fs_type} on {source}, not ext4 on a loop device")
    with open(f"/sys/block/{os.path.basename(source)}/loop/backing_file") as backing:
        image = os.path.realpath(backing.read().strip())
    if not image.startswith(scratch + "/"):
        sys.exit(f"{point} is backed by {image}, which is outside {scratch}")
descriptors = [os.open(point, os.O_RDONLY | os.O_DIRECTORY) for point in points]
for descriptor in descriptors:
    fcntl.ioctl(descriptor, 0x8004587D, struct.pack("I", 2))
