package scheduler

import (
	"fmt"
	"strings"
)

// nameList keeps the first few of many names and counts the rest.
type nameList struct {
	names []string
	count int
}

const maxListedNames = 10

func (l *nameList) addName(name string) {
	l.count++
	if l.count <= maxListedNames {
		l.names = append(l.names, name)
	}
}

// String returns the names, and the number of further names.
func (l *nameList) String() string {
	text := strings.Join(l.names, ", ")
	if l.count > len(l.names) {
		text += fmt.Sprintf(" and %d more", l.count-len(l.names))
	}
	return text
}
