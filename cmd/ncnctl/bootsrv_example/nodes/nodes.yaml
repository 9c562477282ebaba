groups:
  - name: compute
    attributes:              # for all nodes of the group; templates use them
      timezone: UTC
nodes:
  - name: n1
    uid: n1                  # the node fetches /ignition/n1
    addresses: [127.0.0.1]   # the node's addresses; here this machine, to try it
    arch: x86_64
    groups: [compute]
    attributes:
      _ignition: node.butane # a file in kickstarts/, without .tmpl
