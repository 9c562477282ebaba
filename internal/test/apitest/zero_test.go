package apitest_test

import (
	"context"
	"fmt"
	"path"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/backup/s3store"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// listFunctions returns the exported functions of the packages that work without an ncn.Site.
func listFunctions() []any {
	return []any{
		lifecycle.BeginEffect, lifecycle.CauseText, lifecycle.CheckLease, lifecycle.CheckName, lifecycle.CheckRunID,
		lifecycle.DefaultOwner, lifecycle.ExecutionFrom, lifecycle.ExpandHosts, lifecycle.InDryRun,
		lifecycle.KindOf, lifecycle.NewCredentialsFile, lifecycle.NewSecret, lifecycle.NewTokenFile,
		lifecycle.NotifyWaitEnded, lifecycle.NotifyWaiting, lifecycle.RetractEffect, lifecycle.SafePoint,
		lifecycle.SetStepMessage, lifecycle.SetStepWarning, lifecycle.StateOf, lifecycle.StepBegan, lifecycle.Wait,
		lifecycle.WithActor, lifecycle.WithObserver, lifecycle.WithOwner, lifecycle.WithRequestID,
		lifecycle.WithStop, lifecycle.WithWindDown, lifecycle.Wrap, lifecycle.WrapOption,
		backup.AcceptSealed, backup.AllowEmpty, backup.AllowLinks, backup.AllowLinksTo, backup.AllowMissing,
		backup.ApplyRetentionPolicy, backup.AsOf, backup.CheckHeaders, backup.CheckKey, backup.CheckStoreRoundTrip,
		backup.CheckEncryption, backup.RequireEncryption,
		backup.Create, backup.Extract, backup.InitStore, backup.Latest, backup.List, backup.LoadManifest,
		backup.OnlyEntries, backup.Prefix, backup.Remove, backup.RequirePaths, backup.Restore, backup.StoreID,
		backup.Verify, backup.WithLimits,
		agecrypt.CheckRecipients, agecrypt.New,
		dirstore.New,
		s3store.New,
		bootsrv.Explain, bootsrv.Lint, bootsrv.New, bootsrv.NewDir, bootsrv.NewFS, bootsrv.NewIndex,
		bootsrv.NewURLSource, bootsrv.Render, bootsrv.ResolveGroups,
		bss.ArmDiskWipe, bss.CheckHostName, bss.DeleteMetaData, bss.DisarmDiskWipe, bss.GetMetaData,
		bss.GetUserData, bss.IsDiskWipeArmed, bss.New, bss.ParseParams, bss.SetImage, bss.SetMetaData,
		bss.SetUserData, bss.Update,
		crus.Check, crus.HasBegunReboot, crus.Kind, crus.NewStartLimiter, crus.Run,
		bos.New,
		direct.New,
		hsm.New,
		etcd.AddMemberIfAbsent, etcd.CheckCanLeave, etcd.FaultTolerance, etcd.FindMember, etcd.PredictTolerance,
		etcd.RemoveMemberSafely, etcd.VerifySnapshotChecksum,
		etcdv3.New,
		job.Confirmed, job.JoinLate, job.New, job.AllowWaiting, job.SkipSteps, job.SubmitAdvice, job.WithID,
		job.WithLabels,
		rollout.IsJobPhase, rollout.RunID,
		journal.CausesOf, journal.IsJob, journal.JobOfRun, journal.LastRecord, journal.NewDir, journal.NewMemory,
		journal.Prune, journal.ReadStatus, journal.StatusOf, journal.SummaryOf,
		kube.AddTaint, kube.AnyOwner, kube.AttachedVolumes, kube.AwaitAndRestoreNode, kube.CheckMayReplaceNode,
		kube.Cordon, kube.CordonedBy, kube.CordonedInRun, kube.CordonedOrUnreadyNodes, kube.CordonedOutsideRun,
		kube.Drain, kube.EvictedHostPaths, kube.HasRejoined, kube.HoldWhileBlocked, kube.NewEvictionLimiter,
		kube.NewSecretCredentials, kube.ParseSelector, kube.PredictDrain, kube.RecreateNode, kube.RemoveNode,
		kube.RemoveTaint, kube.RestoreNode, kube.SkipStrandedPods, kube.SnapshotNode, kube.Uncordon, kube.WaitReady,
		kube.WithOwner, kube.WithPolicy, kube.WithPollInterval, kube.WithPowerOffCheck, kube.WithProgress,
		kube.WithRecreateDelay, kube.WithTimeout,
		kubeclient.ClusterRoleYAML, kubeclient.NewFromConfig, kubeclient.ReadIdentity,
		maintenance.Kind, maintenance.Program, maintenance.StateOf,
		power.AllowLockServiceDown, power.AllowLocked, power.AllowUnlisted, power.BMCOf, power.Cycle,
		power.Fallback, power.Guard, power.OnOverride, power.SameUUID, power.SetBoot, power.SystemUUID,
		power.TurnOff, power.TurnOn, power.WithCheckBeforeForceOff, power.WithPersistenceAllowed,
		power.WithPollInterval, power.WithProgress, power.WithRetryInterval, power.WithSettleTime,
		power.WithShutdownFallback, power.WithSoftShutdownFirst, power.WithTimeout,
		ipmi.New,
		redfish.New,
	}
}

// Each function is called with each argument zero in turn, and with all of them zero. So is each
// method of the clients that it returns.
func TestZeroArgumentsDoNotPanic(t *testing.T) {
	for _, function := range listFunctions() {
		f := reflect.ValueOf(function)
		t.Run(path.Base(runtime.FuncForPC(f.Pointer()).Name()), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				valid := newValidArguments()

				for _, result := range callWithZeros(t, "the function", f, valid) {
					for name, method := range listClientMethods(result) {
						callWithZeros(t, name, method, valid)
					}
				}
			})
		})
	}
}

func TestZeroValuesDoNotPanic(t *testing.T) {
	zeroValues := []any{
		new(lifecycle.Error), new(lifecycle.StateError), new(lifecycle.OptionError), new(lifecycle.ExitError),
		new(lifecycle.Secret), new(lifecycle.StaticCredentials), new(lifecycle.StaticInventory),
		new(bss.Params), new(bss.Image), new(backup.Manifest), new(etcd.Member), new(power.BMC),
		new(kube.Inventory), new(kube.Policy), new(kube.Prediction), new(kube.Selector), new(kube.StuckError),
		new(kube.Node), new(kube.Pod), new(journal.Dir), new(job.Status), new(job.Preview),
		new(crus.NodesError), new(crus.Selection), new(rollout.Policy),
	}
	for _, value := range zeroValues {
		t.Run(fmt.Sprintf("%T", value), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				valid := newValidArguments()

				for m, method := range reflect.ValueOf(value).Methods() {
					if m.Name != "Format" { // only package fmt calls it
						callWithZeros(t, m.Name, method, valid)
					}
				}
			})
		})
	}
}

// newValidArguments returns values that get a call past its first checks.
func newValidArguments() []any {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 1}) // the calls are not meant to be safe
	return []any{
		"ncn-w001", time.Second, lifecycle.Worker, time.Now(),
		cluster.Kube(), cluster.Power(), cluster.BSS(), cluster.Etcd(), cluster.Backups(), cluster.Journal(),
		power.BMC{Host: cluster.Machine("ncn-w001").BMC()}, kube.NodeSnapshot{Node: "ncn-w001", UID: "1"},
		&bss.Entry{}, bss.Image{Path: "ncn-images/k8s", Version: "0.9.9"}, backup.RetentionPolicy{KeepLast: 1},
	}
}

// callWithZeros returns the results of the last call, in which all arguments but the context are
// zero. A variadic parameter gets one zero element, such as a nil option.
func callWithZeros(t *testing.T, name string, f reflect.Value, valid []any) (results []reflect.Value) {
	for zeroed := range f.Type().NumIn() + 1 {
		args, hasNilClient := buildArguments(t, f.Type(), valid, zeroed)

		if err := guard.Call(name, func() error { results = f.Call(args); return nil }); err != nil {
			t.Errorf("argument %d is zero: %v", zeroed, err)
			return nil
		}

		last := len(results) - 1
		if hasNilClient && last >= 0 && results[last].Type() == reflect.TypeFor[error]() {
			if err, _ := results[last].Interface().(error); lifecycle.KindOf(err) != lifecycle.Invalid {
				t.Errorf("%s: argument %d is nil: got %v, want Invalid", name, zeroed, err)
			}
		}
	}
	return results
}

// buildArguments returns valid arguments where it has any, except that the one at index zeroed is
// zero. If that index is past the last parameter, all but the context are zero.
func buildArguments(t *testing.T, f reflect.Type, valid []any, zeroed int) (args []reflect.Value, hasNilClient bool) {
	count := f.NumIn()
	for i := range count {
		in := f.In(i)
		if f.IsVariadic() && i == count-1 {
			in = in.Elem()
		}
		match := slices.IndexFunc(valid, func(v any) bool { return reflect.TypeOf(v).AssignableTo(in) })
		isZeroed := i == zeroed || zeroed == count

		arg := reflect.Zero(in)
		switch {
		case in == reflect.TypeFor[context.Context]():
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			t.Cleanup(cancel)
			arg = reflect.ValueOf(ctx)
		case match >= 0 && !isZeroed:
			arg = reflect.ValueOf(valid[match])
		case match >= 0 && in.Kind() == reflect.Interface:
			hasNilClient = true
		}
		args = append(args, arg)
	}
	return args, hasNilClient
}

// listClientMethods returns the methods of v that take a context.
func listClientMethods(v reflect.Value) map[string]reflect.Value {
	methods := map[string]reflect.Value{}
	if v.IsZero() {
		return methods
	}
	for m, method := range v.Methods() {
		if f := method.Type(); f.NumIn() > 0 && f.In(0) == reflect.TypeFor[context.Context]() {
			methods[m.Name] = method
		}
	}
	return methods
}
