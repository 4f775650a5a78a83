// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	account "funlab.casa/omen/install/account"
	service "funlab.casa/omen/install/service"
	time "time"
)

var _ func(context.Context, []string) ([]string, error) = service.ActiveUnits

func _(x *service.Activity) { _ = (*string)(x) }

var _ = service.AlarmCommand{}

func _(v []string)      { x := service.AlarmCommand{Words: v}; v = *same(&v, &x.Words) }
func _(v []string)      { x := service.AlarmCommand{Env: v}; v = *same(&v, &x.Env) }
func _(v time.Duration) { x := service.AlarmCommand{Patience: v}; v = *same(&v, &x.Patience) }

var _ func(service.AlarmCommand) error = service.AlarmCommand.Check
var _ func(service.AlarmCommand, context.Context, string) error = service.AlarmCommand.Run
var _ func(context.Context, service.Controller, func(context.Context) error) error = service.Await
var _ func(context.Context, service.Controller) bool = service.AwaitsConnection
var _ func(context.Context, string) error = service.BeginRestart
var _ func(string, account.Account, string, string) error = service.CheckProfile

func _(x interface {
	Account() account.Account
	Alive(ctx context.Context) error
	Close()
	Environment() []string
	Executables() []string
	Name() string
	Reload(ctx context.Context, how service.Reload) error
	Restart(ctx context.Context) error
	Restore(ctx context.Context) error
	Since(ctx context.Context) (time.Time, error)
	Startable(ctx context.Context, paths []string) error
	Started(ctx context.Context, after service.Moment) (bool, error)
	Stop(ctx context.Context) error
}, y service.Controller) {
	y = x
	x = y
}

var _ func(service.Controller) account.Account = service.Controller.Account
var _ func(service.Controller, context.Context) error = service.Controller.Alive
var _ func(service.Controller) = service.Controller.Close
var _ func(service.Controller) []string = service.Controller.Environment
var _ func(service.Controller) []string = service.Controller.Executables
var _ func(service.Controller) string = service.Controller.Name
var _ func(service.Controller, context.Context, service.Reload) error = service.Controller.Reload
var _ func(service.Controller, context.Context) error = service.Controller.Restart
var _ func(service.Controller, context.Context) error = service.Controller.Restore
var _ func(service.Controller, context.Context) (time.Time, error) = service.Controller.Since
var _ func(service.Controller, context.Context, []string) error = service.Controller.Startable
var _ func(service.Controller, context.Context, service.Moment) (bool, error) = service.Controller.Started
var _ func(service.Controller, context.Context) error = service.Controller.Stop
var _ func(context.Context, service.Controller) ([]string, error) = service.Credentials
var _ map[service.DeniedError]bool
var _ = service.DeniedError{}

func _(v string) { x := service.DeniedError{Profile: v}; v = *same(&v, &x.Profile) }
func _(v string) { x := service.DeniedError{Path: v}; v = *same(&v, &x.Path) }

var _ func(*service.DeniedError) string = (*service.DeniedError).Error
var _ func(int) string = service.DescribeListener
var _ func(context.Context, []string) error = service.Enable
var _ *error = &service.ErrCanceled
var _ *error = &service.ErrCannotStart
var _ *error = &service.ErrNoLog
var _ *error = &service.ErrNoReload
var _ *error = &service.ErrNotFound
var _ *error = &service.ErrNotRunning
var _ *error = &service.ErrSeveral

func _() { x := service.Failed; var _ *service.Activity = &x }

var _ = map[bool]string{service.Failed == "failed": "as it was", false: "another value"}
var _ func(context.Context, service.Spec) (service.Controller, error) = service.Find
var _ func(context.Context, string, string, string) (service.Reader, error) = service.FindReader
var _ func(service.Controller) bool = service.HasDynamicUser
var _ func(int) (bool, error) = service.HasListener
var _ map[service.HeldError]bool
var _ = service.HeldError{}
var _ func(service.HeldError) string = service.HeldError.Error
var _ func(service.HeldError) error = service.HeldError.Unwrap
var _ func(context.Context, service.Controller) error = service.Masked

func _(x *service.Moment) { _ = (*int64)(x) }

var _ func() service.Moment = service.Now
var _ func(service.Controller) bool = service.Observable
var _ func(context.Context, service.Controller) time.Duration = service.Patience
var _ func(context.Context, service.Controller) bool = service.PreparesAsRoot
var _ = service.Process{}
var _ func(*service.Process) account.Account = (*service.Process).Account
var _ func(*service.Process, context.Context) error = (*service.Process).Alive
var _ func(*service.Process) = (*service.Process).Close
var _ func(*service.Process) []string = (*service.Process).Environment
var _ func(*service.Process) []string = (*service.Process).Executables
var _ func(*service.Process) string = (*service.Process).Name
var _ func(*service.Process, context.Context, service.Reload) error = (*service.Process).Reload
var _ func(*service.Process, context.Context) error = (*service.Process).Restart
var _ func(*service.Process, context.Context) error = (*service.Process).Restore
var _ func(*service.Process, context.Context) (time.Time, error) = (*service.Process).Since
var _ func(*service.Process, context.Context, []string) error = (*service.Process).Startable
var _ func(*service.Process, context.Context, service.Moment) (bool, error) = (*service.Process).Started
var _ func(*service.Process, context.Context) error = (*service.Process).Stop
var _ func(context.Context, service.Controller) string = service.Profile
var _ func(context.Context) error = service.ReadAgain
var _ func(string, account.Account, string, int64) ([]byte, error) = service.ReadAs
var _ = service.Reader{}

func _(v account.Account) { x := service.Reader{User: v}; v = *same(&v, &x.User) }
func _(v bool)            { x := service.Reader{Dynamic: v}; v = *same(&v, &x.Dynamic) }
func _(v bool)            { x := service.Reader{BySystemd: v}; v = *same(&v, &x.BySystemd) }
func _(v bool)            { x := service.Reader{Privileged: v}; v = *same(&v, &x.Privileged) }

var _ func(service.Reader, string, string) error = service.Reader.CheckOpen
var _ func(context.Context, service.Controller) (string, error) = service.RecentLog
var _ func(context.Context, service.Controller) bool = service.RefreshesCredentials
var _ = service.Reload{}

func _(v []string) { x := service.Reload{Command: v}; v = *same(&v, &x.Command) }
func _(v string)   { x := service.Reload{Signal: v}; v = *same(&v, &x.Signal) }

var _ func(service.Reload, context.Context, string, time.Duration) error = service.Reload.Await
var _ func(service.Reload) bool = service.Reload.IsZero
var _ func(service.Reload, context.Context, string) error = service.Reload.Outcome
var _ map[service.ReloadError]bool
var _ = service.ReloadError{}

func _(v error) { x := service.ReloadError{Err: v}; v = *same(&v, &x.Err) }

var _ func(*service.ReloadError) string = (*service.ReloadError).Error
var _ func(*service.ReloadError) error = (*service.ReloadError).Unwrap
var _ func(context.Context, service.Controller, service.Reload) bool = service.Reloads
var _ func(context.Context, string, []string) error = service.RunOutside

func _() { x := service.Running; var _ *service.Activity = &x }

var _ = map[bool]string{service.Running == "running": "as it was", false: "another value"}
var _ func(context.Context, service.Controller, account.Book) (account.Account, bool) = service.RunsAs
var _ = service.Spec{}

func _(v string)         { x := service.Spec{Root: v}; v = *same(&v, &x.Root) }
func _(v string)         { x := service.Spec{Unit: v}; v = *same(&v, &x.Unit) }
func _(v []string)       { x := service.Spec{Units: v}; v = *same(&v, &x.Units) }
func _(v string)         { x := service.Spec{Program: v}; v = *same(&v, &x.Program) }
func _(v []string)       { x := service.Spec{Start: v}; v = *same(&v, &x.Start) }
func _(v string)         { x := service.Spec{User: v}; v = *same(&v, &x.User) }
func _(v string)         { x := service.Spec{Default: v}; v = *same(&v, &x.Default) }
func _(v bool)           { x := service.Spec{Drops: v}; v = *same(&v, &x.Drops) }
func _(v string)         { x := service.Spec{Log: v}; v = *same(&v, &x.Log) }
func _(v string)         { x := service.Spec{PIDFile: v}; v = *same(&v, &x.PIDFile) }
func _(v int)            { x := service.Spec{Port: v}; v = *same(&v, &x.Port) }
func _(v service.Reload) { x := service.Spec{Reload: v}; v = *same(&v, &x.Reload) }
func _(v bool)           { x := service.Spec{Masked: v}; v = *same(&v, &x.Masked) }
func _()                 { x := service.Starting; var _ *service.Activity = &x }

var _ = map[bool]string{service.Starting == "starting": "as it was", false: "another value"}
var _ = service.State{}

func _(v string)    { x := service.State{Name: v}; v = *same(&v, &x.Name) }
func _(v string)    { x := service.State{Load: v}; v = *same(&v, &x.Load) }
func _(v bool)      { x := service.State{Enabled: v}; v = *same(&v, &x.Enabled) }
func _(v string)    { x := service.State{Active: v}; v = *same(&v, &x.Active) }
func _(v string)    { x := service.State{Sub: v}; v = *same(&v, &x.Sub) }
func _(v string)    { x := service.State{Result: v}; v = *same(&v, &x.Result) }
func _(v uint32)    { x := service.State{Restarts: v}; v = *same(&v, &x.Restarts) }
func _(v time.Time) { x := service.State{Since: v}; v = *same(&v, &x.Since) }
func _(v bool)      { x := service.State{Stale: v}; v = *same(&v, &x.Stale) }
func _(v []string)  { x := service.State{Writable: v}; v = *same(&v, &x.Writable) }
func _(v uint32)    { x := service.State{PID: v}; v = *same(&v, &x.PID) }
func _(v []string)  { x := service.State{Environment: v}; v = *same(&v, &x.Environment) }
func _(v time.Time) { x := service.State{Changed: v}; v = *same(&v, &x.Changed) }

var _ func(context.Context, []string) ([]service.State, error) = service.States
var _ map[service.Status]bool
var _ = service.Status{}

func _(v service.Activity) { x := service.Status{Activity: v}; v = *same(&v, &x.Activity) }
func _(v bool)             { x := service.Status{Enabled: v}; v = *same(&v, &x.Enabled) }

var _ func(context.Context, service.Controller) (service.Status, error) = service.StatusOf

func _() { x := service.Stopped; var _ *service.Activity = &x }

var _ = map[bool]string{service.Stopped == "stopped": "as it was", false: "another value"}
var _ func(context.Context, service.Controller) func() = service.Tell

func _() { x := service.TellEvery; var _ *time.Duration = &x }

var _ = service.Told{}

func _(v service.Untouched) { x := service.Told{Untouched: v}; v = *same(&v, &x.Untouched) }

var _ func(*service.Told) account.Account = (*service.Told).Account
var _ func(*service.Told, context.Context) error = (*service.Told).Alive
var _ func(service.Told) = service.Told.Close
var _ func(service.Told) []string = service.Told.Environment
var _ func(service.Told) []string = service.Told.Executables
var _ func(service.Told) string = service.Told.Name
var _ func(*service.Told, context.Context, service.Reload) error = (*service.Told).Reload
var _ func(*service.Told, context.Context) error = (*service.Told).Restart
var _ func(*service.Told, context.Context) error = (*service.Told).Restore
var _ func(*service.Told, context.Context) (time.Time, error) = (*service.Told).Since
var _ func(*service.Told, context.Context, []string) error = (*service.Told).Startable
var _ func(service.Told, context.Context, service.Moment) (bool, error) = service.Told.Started
var _ func(service.Told, context.Context) error = service.Told.Stop
var _ map[service.UnfinishedError]bool
var _ = service.UnfinishedError{}

func _(v string)    { x := service.UnfinishedError{Command: v}; v = *same(&v, &x.Command) }
func _(v time.Time) { x := service.UnfinishedError{Since: v}; v = *same(&v, &x.Since) }

var _ func(*service.UnfinishedError) string = (*service.UnfinishedError).Error
var _ = service.Unit{}
var _ func(*service.Unit) account.Account = (*service.Unit).Account
var _ func(*service.Unit, context.Context) error = (*service.Unit).Alive
var _ func(*service.Unit, context.Context) ([]string, error) = (*service.Unit).Arguments
var _ func(*service.Unit) = (*service.Unit).Close
var _ func(*service.Unit) []string = (*service.Unit).Environment
var _ func(*service.Unit) []string = (*service.Unit).Executables
var _ func(*service.Unit) string = (*service.Unit).Name
var _ func(*service.Unit, context.Context, service.Reload) error = (*service.Unit).Reload
var _ func(*service.Unit, context.Context) error = (*service.Unit).Restart
var _ func(*service.Unit, context.Context) error = (*service.Unit).Restore
var _ func(*service.Unit, context.Context) (time.Time, error) = (*service.Unit).Since
var _ func(*service.Unit, context.Context, []string) error = (*service.Unit).Startable
var _ func(*service.Unit, context.Context, service.Moment) (bool, error) = (*service.Unit).Started
var _ func(*service.Unit, context.Context) (service.Status, error) = (*service.Unit).Status
var _ func(*service.Unit, context.Context) error = (*service.Unit).Stop

func _() { x := service.Unknown; var _ *service.Activity = &x }

var _ = map[bool]string{service.Unknown == "": "as it was", false: "another value"}
var _ map[service.Untouched]bool
var _ = service.Untouched{}

func _(v string)           { x := service.Untouched{What: v}; v = *same(&v, &x.What) }
func _(v *account.Account) { x := service.Untouched{Reader: v}; v = *same(&v, &x.Reader) }

var _ func(service.Untouched) account.Account = service.Untouched.Account
var _ func(service.Untouched, context.Context) error = service.Untouched.Alive
var _ func(service.Untouched) = service.Untouched.Close
var _ func(service.Untouched) []string = service.Untouched.Environment
var _ func(service.Untouched) []string = service.Untouched.Executables
var _ func(service.Untouched) string = service.Untouched.Name
var _ func(service.Untouched, context.Context, service.Reload) error = service.Untouched.Reload
var _ func(service.Untouched, context.Context) error = service.Untouched.Restart
var _ func(service.Untouched, context.Context) error = service.Untouched.Restore
var _ func(service.Untouched, context.Context) (time.Time, error) = service.Untouched.Since
var _ func(service.Untouched, context.Context, []string) error = service.Untouched.Startable
var _ func(service.Untouched, context.Context, service.Moment) (bool, error) = service.Untouched.Started
var _ func(service.Untouched, context.Context) error = service.Untouched.Stop

func _(x *service.Waiter) { _ = (*func(service string, waited time.Duration))(x) }

var _ func(context.Context, service.Waiter) context.Context = service.WithWaiter

var _ func(*service.Told) = (*service.Told).Close
var _ func(*service.Told) []string = (*service.Told).Environment
var _ func(*service.Told) []string = (*service.Told).Executables
var _ func(*service.Told) string = (*service.Told).Name
var _ func(*service.Told, context.Context, service.Moment) (bool, error) = (*service.Told).Started
var _ func(*service.Told, context.Context) error = (*service.Told).Stop
