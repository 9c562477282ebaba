package fakes

import (
	"bytes"
	"fmt"
	"io"
)

// printPing simulates ping.sh.
func (m *Machine) printPing(identityFile string, w io.Writer) {
	if f := m.files[identityFile]; f != nil {
		fmt.Fprintf(w, "xname %s\n", bytes.TrimSpace(f.Data))
	}
	fmt.Fprintf(w, "uuid %s\nboot %s\nhostname %s\n", m.uuid, m.bootID, m.node.Name)
}
