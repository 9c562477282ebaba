package journal

// Names for dir_test.go.
type (
	FS   = fileSystem
	File = file
)

// OSFS returns the real file system.
func OSFS() FS { return osFS{} }

// NewDirOn returns a journal on another file system.
func NewDirOn(fs FS, path string) *Dir { return &Dir{path: path, fs: fs} }

// Die does what the kernel does when the process of d dies.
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
