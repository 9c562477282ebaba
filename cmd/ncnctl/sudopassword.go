package main

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"golang.org/x/term"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

// checkSudoPasswordFlag rejects -K where the command cannot ask for the password or use it.
func (a *app) checkSudoPasswordFlag(parsed *kong.Context) error {
	const useCredential = `add the credential "sudo" to the credentials file instead`
	command, _, _ := strings.Cut(a.name, " ")
	detaches := func(f *kong.Flag) bool { return f.Name == "detach" && f.Target.Bool() }
	var err error
	switch {
	case !a.AskSudoPassword:
		return nil
	case slices.Contains([]string{"init", "bootsrv", "version", "completion", "complete"}, command):
		err = lifecycle.Invalid.Errorf("%s takes no password for sudo; remove -K", command)
	case slices.ContainsFunc(parsed.Flags(), detaches):
		err = lifecycle.Invalid.Errorf("-K cannot pass the password to the server that runs a detached job; " +
			"start ncnctl serve with -K, or " + useCredential)
	case !a.canAsk:
		err = lifecycle.Invalid.Errorf("-K needs a terminal; " + useCredential)
	default:
		return nil
	}
	return &commandError{err: err, code: exitUsage}
}

// giveSudoPassword applies -K to a site. It asks only once.
func (a *app) giveSudoPassword(s *sitefile.Site) error {
	switch {
	case !a.AskSudoPassword:
		return nil
	case s.File.Exec == sitefile.ThroughPods:
		return lifecycle.Invalid.Errorf("this site runs commands through pods, without sudo; remove -K")
	case !s.File.SSH.Sudo:
		return lifecycle.Invalid.Errorf("this site does not use sudo; remove -K, or set ssh.sudo in the site file")
	}

	if a.sudoPassword.IsZero() {
		fmt.Fprint(a.stderr, "Password for sudo on the nodes: ")
		typed, err := a.readHidden()
		a.stderr.printBlankLine()
		if err != nil {
			return err
		}
		if len(typed) == 0 {
			return lifecycle.Invalid.Errorf("the password for sudo is empty; type it, or remove -K")
		}
		a.sudoPassword = lifecycle.NewSecret(string(typed))
	}
	s.SudoPassword = a.sudoPassword
	return nil
}

// readWithoutEcho reads a line from the terminal. After Ctrl-C, it turns the echo on again.
func (a *app) readWithoutEcho() ([]byte, error) {
	terminal := int(os.Stdin.Fd())
	before, err := term.GetState(terminal)
	if err != nil {
		return nil, err
	}

	var line []byte
	done := make(chan error, 1)
	go func() { // a terminal read cannot be canceled, so this may run until the process exits
		var err error
		line, err = term.ReadPassword(terminal)
		done <- err
	}()
	select {
	case err := <-done:
		return line, err
	case <-a.stop:
		_ = term.Restore(terminal, before)
		return nil, lifecycle.Canceled.Errorf("interrupted at the prompt for the password")
	}
}

// keepSudoPasswordFlag adds -K to the arguments of a suggested command, if the user has given it.
func (a *app) keepSudoPasswordFlag(args []string) []string {
	if !a.AskSudoPassword {
		return args
	}
	return slices.Concat([]string{"-K"}, args)
}
