// Package ignconf checks Ignition configs with Ignition's own parser, and translates Butane configs
// into Ignition configs. The package implements [bootsrv.Compiler]:
//
//	server := bootsrv.New(bootsrv.Config{Ignition: ignconf.New(ignconf.Config{}), …})
//
// A file is Butane if its name ends in ".butane" or ".bu", or if it has a line "variant:" and its
// name does not end in ".ign". Anything else is Ignition, of any version 3.x. A valid Ignition
// config is served unchanged. Errors name the line and field, and are found before a node fails to
// boot. [Compiler.Warnings] and `ncnctl bootsrv lint` return Ignition's warnings.
//
// A node's Ignition may be newer than this package. A config with a version later than 3.6.0 is
// checked by the rules of 3.6.0, and served; its version, unknown keys and unknown values are
// warnings. Butane is translated up to fcos 1.7.0; a later version must be translated first.
//
// A Butane config in a [bootsrv.Dir] can include the files beside and beneath it ("local:",
// "contents_local:", "trees:"). Such a config from any other source must be translated first. The
// package fetches no URLs; the node fetches those in a config.
//
// Size, nesting and the expansion of aliases are limited (see [Config]). Errors name keys, never
// values, because a config contains password hashes and keys.
//
// See https://coreos.github.io/ignition/specs/ and https://coreos.github.io/butane/specs/ for the
// two formats, and package bootsrv for the source of a node's config.
package ignconf
