package rpmtar

import (
	"cmp"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// Config sets the limits for a conversion. A zero field selects the default.
type Config struct {
	MaxHeaderBytes int64 // size of each of the two headers, which are held in memory. Default: 64 MiB
	MaxEntries     int   // files, directories and links. Default: 200,000
	MaxBytes       int64 // total size of the unpacked files. Default: 8 GiB
	MaxRatio       int64 // unpacked bytes per byte of the package, after the first 16 MiB. Default: 250
	MaxNameBytes   int   // length of a name or link target. Default: 4096
}

// converter is the Converter of [New].
type converter struct{ cfg Config }

var _ bootsrv.Converter = (*converter)(nil)

// New returns a converter of rpm packages into tar.gz archives, and does no I/O. After an error,
// the output is incomplete: discard it.
//
// Errors: Invalid for a malformed, damaged or unsafe package, and for one above the limits;
// Canceled and Timeout when ctx ends (checked at each read and write); otherwise the error of the
// reader or the writer, with its kind.
func New(cfg Config) bootsrv.Converter {
	cfg.MaxHeaderBytes = cmp.Or(max(cfg.MaxHeaderBytes, 0), 64<<20)
	cfg.MaxEntries = cmp.Or(max(cfg.MaxEntries, 0), 200_000)
	cfg.MaxBytes = cmp.Or(max(cfg.MaxBytes, 0), 8<<30)
	cfg.MaxRatio = cmp.Or(max(cfg.MaxRatio, 0), 250)
	cfg.MaxNameBytes = cmp.Or(max(cfg.MaxNameBytes, 0), 4096)
	return &converter{cfg}
}
