// Package errcause takes the kind off an error, so that the error can become the cause of one with
// another kind.
package errcause

import "github.com/ncnkit/lifecycle"

// Of returns err without its outer [lifecycle.Error] layers, and so without their kinds and hosts.
func Of(err error) error {
	for {
		outer, ok := err.(*lifecycle.Error) //nolint:errorlint // only the outer layers are taken off
		if !ok || outer.Err == nil {
			return err
		}
		err = outer.Err
	}
}
