"""Stands in for remoto, through which Ceph's manager runs cephadm on its hosts. Debian does not package it.

The hosts are played: the directory $CEPH_HOSTS has a file for each, named by its address, with what `cephadm ls` prints there.
"""
import json
import os
import socket
import sys
import types

__version__ = '9.9'
_dir = os.environ['CEPH_HOSTS']
_resolve = socket.getaddrinfo


def _address(host):
    return '10.252.1.' + host[-1] if str(host).startswith('ncn-s00') else host


def _getaddrinfo(host, *args, **kwargs):
    return _resolve(_address(host), *args, **kwargs)


socket.getaddrinfo = _getaddrinfo


class BaseConnection:
    def __init__(self, hostname, **_):
        self.address = _address(hostname.split('@')[-1])

    def import_module(self, _):
        return types.SimpleNamespace(choose_python=lambda: 'python3', write_file=lambda *args: None)

    def has_connection(self):
        return True

    def exit(self):
        pass


Connection = BaseConnection
backends = types.ModuleType('remoto.backends')
backends.BaseConnection = BaseConnection
backends.LegacyModuleExecute = object
process = types.ModuleType('remoto.process')


def _check(conn, command, stdin=None, **_):
    """Answers as cephadm does: lines of stdout, lines of stderr, exit status."""
    words = set(command[2:])
    with open(os.path.join(_dir, 'log'), 'a') as log:
        log.write('%s %s\n' % (conn.address, ' '.join(command[2:])))
    try:
        with open(os.path.join(_dir, conn.address)) as f:
            daemons = f.read()
    except OSError:
        return [], ['ERROR: the host is not there'], 1
    if 'ls' in words:
        return [daemons], [], 0
    if 'inventory' in words:
        return ['[]'], [], 0
    if 'pull' in words or 'inspect-image' in words:
        return [json.dumps({'image_id': '4a5b6c7d8e9f', 'ceph_version': 'ceph version 16.2.15', 'repo_digests': []})], [], 0
    return ['{}'], [], 0


process.check = _check
sys.modules['remoto.backends'] = backends
sys.modules['remoto.process'] = process

# The real remoto brings execnet, of which the manager uses one exception.
execnet = types.ModuleType('execnet')
execnet.gateway_bootstrap = types.ModuleType('execnet.gateway_bootstrap')
execnet.gateway_bootstrap.HostNotFound = type('HostNotFound', (Exception,), {})
sys.modules['execnet'] = execnet
sys.modules['execnet.gateway_bootstrap'] = execnet.gateway_bootstrap
