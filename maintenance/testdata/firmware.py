#!/usr/bin/env python3
"""Plug-in for maintenance.Program: installs the firmware that the action names, and remembers it in a file.

A real one would ask the host's BMC which version is installed, and send it the file from task["directory"].
"""
import json
import pathlib
import sys

task = json.load(sys.stdin)
wanted = task["action"]["metadata"]["version"]
installed = pathlib.Path(sys.argv[1]) / task["host"]

if task["do"] == "check":
    json.dump({"done": installed.exists() and installed.read_text() == wanted}, sys.stdout)
elif wanted == "broken":
    sys.exit("the BMC refuses this firmware")
else:
    installed.write_text(wanted)
