package rpmtar

var Capabilities = encodeCapabilities
