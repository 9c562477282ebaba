package sitefile

import "github.com/ncnkit/lifecycle"

func (f *File) validateDrain(errs *fieldErrors) {
	switch err := f.Drain.Check(); {
	case len(f.Drain.Without) > 0:
		errs.add("drain.without is only for requests: remove it")
	case f.Drain.Timeout != 0 && f.Timeouts.Drain != 0:
		errs.add("drain.timeout overrides timeouts.drain: remove one of them")
	case err != nil:
		errs.add("drain is invalid: %s", lifecycle.CauseText(err))
	}
}
