package clock

import (
	"reflect"
	"time"

	"github.com/ncnkit/lifecycle"
)

// CheckNotNegative returns Invalid if setting is a negative [time.Duration], or a struct with one
// in an exported field. name is the setting's name in the error.
func CheckNotNegative(name string, setting any) error {
	if d, ok := setting.(time.Duration); ok && d < 0 {
		return lifecycle.Invalid.Errorf("%s is %v; use a positive duration, or 0 for the default", name, d)
	}
	v := reflect.ValueOf(setting)
	if v.Kind() != reflect.Struct {
		return nil
	}

	for field, value := range v.Fields() {
		if !field.IsExported() || value.Kind() == reflect.Interface { // a client checks its own settings
			continue
		}
		if err := CheckNotNegative(name+"."+field.Name, value.Interface()); err != nil {
			return err
		}
	}
	return nil
}
