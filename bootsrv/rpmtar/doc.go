// Package rpmtar converts an rpm package into a tar.gz of its files, for systems without rpm. The
// package implements [bootsrv.Converter]:
//
//	server := bootsrv.New(bootsrv.Config{Converter: rpmtar.New(rpmtar.Config{}), …})
//
// The conversion streams the files with limited memory, and is reproducible: the same package
// always gives the same bytes. Entries have the mode, owner, group, time and capabilities in the
// package's header, like files that rpm installs, and names relative to the root: "usr/bin/x". Hard
// links stay hard links. Ghost files, which a package owns but does not contain, are omitted, and
// so are scriptlets.
//
// Packages are not trusted. A package is refused if its tar could write outside of the target
// directory: names with "..", relative symbolic links that leave the root, and files below a
// symbolic link of the same package. Devices, FIFOs and sockets are refused, too. Absolute symbolic
// links stay unchanged, as in an installation by rpm. Sizes, numbers, lengths and the compression
// ratio are limited (see [Config]). The digests of the files and of the header are checked, but
// signatures are not: put only trusted packages into the directory.
//
// Supported payloads are cpio's newc format, and rpm's own format for files over 4 GiB,
// uncompressed or compressed with gzip, bzip2, xz or zstd (rpm.org, "RPM V4 Package format";
// cpio(5)).
//
// Package bootsrv requests the conversions, and stores the results.
package rpmtar
