package journal

// The file system interfaces, for tests that inject faults.
type (
	FS   = fileSystem
	File = file
)

// OSFS returns the real file system.
func OSFS() FS { return osFS{} }

// NewDirOn returns a journal on another file system.
func NewDirOn(fs FS, path string) *Dir { return &Dir{path: path, fs: fs} }

// Die simulates the death of the process by closing its files, which releases their locks.
func (d *Dir) Die() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for run, l := range d.held {
		l.mu.Lock()
		_ = l.file.Close()
		_ = l.lock.Close()
		_ = l.owner.Close()
		l.file, l.lock, l.owner = nil, nil, nil
		l.mu.Unlock()
		delete(d.held, run)
	}
}

// ParseRecords decodes a journal file.
func ParseRecords(run string, data []byte) ([]Record, int64, error) {
	return parseRecords("file", run, data)
}

// EncodeLine returns v as a line of a journal file.
func EncodeLine(v any) ([]byte, error) { return encodeChecksummedLine(v) }
