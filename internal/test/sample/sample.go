// Package sample runs a test for each field of a struct of settings, so that a new field is tested
// without being listed.
package sample

import (
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// values has a value for each type of drain setting. The rules and selectors match the pods of a
// workload named render in the namespace batch.
var values = []any{
	true, lifecycle.Duration(time.Minute), new(lifecycle.Duration(time.Minute)), []string{"app=render"},
	kube.Rule{Action: kube.Skip}, map[string]kube.Rule{"batch": {Action: kube.Skip}},
}

// Runner is the part of *testing.T that EachField uses.
type Runner[T any] interface {
	Run(name string, test func(T)) bool
	Fatalf(format string, args ...any)
}

// EachField runs a subtest with an S in which only one field is set, for all fields but except.
func EachField[S any, T Runner[T]](t T, except []string, test func(T, S)) {
	for field := range reflect.TypeFor[S]().Fields() {
		if slices.Contains(except, field.Name) {
			continue
		}
		i := slices.IndexFunc(values, func(v any) bool { return reflect.TypeOf(v) == field.Type })
		if i < 0 {
			t.Fatalf("add a value of the type %s to package sample", field.Type)
		}

		var settings S
		reflect.ValueOf(&settings).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(values[i]))
		t.Run(field.Name, func(t T) { test(t, settings) })
	}
}
