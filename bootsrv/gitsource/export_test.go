package gitsource

import "io"

// Parse returns what a URL names.
func Parse(url string) (repo, file, ref string, ok bool) {
	l, err := parseLocation(url)
	return l.repo, l.file, l.ref, err == nil
}

// Unpack reads a pack, and returns how many bytes it holds of it.
func Unpack(r io.Reader, most int, budget int64) (int64, error) {
	o, err := readPack(r, most, budget)
	if err != nil {
		return 0, err
	}
	held := int64(0)
	for _, found := range o.byOffset {
		held += int64(len(found.data))
	}
	return held, nil
}
