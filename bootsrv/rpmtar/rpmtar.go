package rpmtar

import "github.com/ncnkit/lifecycle/bootsrv"

// Config has the limits of a conversion. A zero field means its default.
type Config struct {
	HeaderBytes int64 // of each of the package's two headers, in memory. Default: 64 MiB
	Entries     int   // files, directories and links. Default: 200,000
	Bytes       int64 // of all unpacked files. Default: 8 GiB
	Ratio       int64 // unpacked bytes per byte of the package, after the first 16 MiB. Default: 250
	NameBytes   int   // of a name or a link's target. Default: 4096
}

// Converter turns rpm packages into tar.gz archives. A Converter is safe for concurrent use.
type Converter struct{ cfg Config }

var _ bootsrv.Converter = (*Converter)(nil)

// New returns a converter, and does no I/O.
func New(cfg Config) *Converter {
	cfg.HeaderBytes = positiveOrDefault(cfg.HeaderBytes, 64<<20)
	cfg.Entries = positiveOrDefault(cfg.Entries, 200_000)
	cfg.Bytes = positiveOrDefault(cfg.Bytes, 8<<30)
	cfg.Ratio = positiveOrDefault(cfg.Ratio, 250)
	cfg.NameBytes = positiveOrDefault(cfg.NameBytes, 4096)
	return &Converter{cfg}
}

func positiveOrDefault[T int | int64](value, preset T) T {
	if value <= 0 {
		return preset
	}
	return value
}
