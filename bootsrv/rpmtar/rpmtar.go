package rpmtar

import "github.com/ncnkit/lifecycle/bootsrv"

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
	cfg.MaxHeaderBytes = positiveOrDefault(cfg.MaxHeaderBytes, 64<<20)
	cfg.MaxEntries = positiveOrDefault(cfg.MaxEntries, 200_000)
	cfg.MaxBytes = positiveOrDefault(cfg.MaxBytes, 8<<30)
	cfg.MaxRatio = positiveOrDefault(cfg.MaxRatio, 250)
	cfg.MaxNameBytes = positiveOrDefault(cfg.MaxNameBytes, 4096)
	return &converter{cfg}
}

func positiveOrDefault[T int | int64](value, fallback T) T {
	if value <= 0 {
		return fallback
	}
	return value
}
