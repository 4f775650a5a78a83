// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	tls "crypto/tls"
	x509 "crypto/x509"
	fmt "fmt"
	install "funlab.casa/omen/install"
	beneath "funlab.casa/omen/install/beneath"
	fileset "funlab.casa/omen/install/fileset"
	generation "funlab.casa/omen/install/generation"
	keylime "funlab.casa/omen/install/keylime"
	keypair "funlab.casa/omen/install/keypair"
	probe "funlab.casa/omen/install/probe"
	slog "log/slog"
	time "time"
)

func _() { x := install.ActNone; var _ *string = &x }

var _ = map[bool]string{install.ActNone == "none": "as it was", false: "another value"}

func _() { x := install.ActReload; var _ *string = &x }

var _ = map[bool]string{install.ActReload == "reload": "as it was", false: "another value"}

func _() { x := install.ActRestart; var _ *string = &x }

var _ = map[bool]string{install.ActRestart == "restart": "as it was", false: "another value"}

func _() { x := install.Added; var _ *generation.Harm = &x }

var _ = map[bool]string{install.Added == "added": "as it was", false: "another value"}
var _ = install.AgentSurvey{}

func _(v bool)             { x := install.AgentSurvey{Push: v}; v = *same(&v, &x.Push) }
func _(v keylime.Settings) { x := install.AgentSurvey{Settings: v}; v = *same(&v, &x.Settings) }
func _(v bool)             { x := install.AgentSurvey{Running: v}; v = *same(&v, &x.Running) }
func _(v error)            { x := install.AgentSurvey{Rejected: v}; v = *same(&v, &x.Rejected) }

var _ = install.Answers{}

func _(v []install.Finding) { x := install.Answers{Served: v}; v = *same(&v, &x.Served) }
func _(v []install.Finding) { x := install.Answers{Unverified: v}; v = *same(&v, &x.Unverified) }
func _(v []string)          { x := install.Answers{Stale: v}; v = *same(&v, &x.Stale) }

var _ = install.Certificate{}

func _(v string)    { x := install.Certificate{Name: v}; v = *same(&v, &x.Name) }
func _(v string)    { x := install.Certificate{CommonName: v}; v = *same(&v, &x.CommonName) }
func _(v string)    { x := install.Certificate{Serial: v}; v = *same(&v, &x.Serial) }
func _(v time.Time) { x := install.Certificate{NotBefore: v}; v = *same(&v, &x.NotBefore) }
func _(v time.Time) { x := install.Certificate{NotAfter: v}; v = *same(&v, &x.NotAfter) }
func _(v string)    { x := install.Certificate{KeyPlace: v}; v = *same(&v, &x.KeyPlace) }
func _(v []byte)    { x := install.Certificate{Sealed: v}; v = *same(&v, &x.Sealed) }
func _(v bool)      { x := install.Certificate{NotGiven: v}; v = *same(&v, &x.NotGiven) }

var _ map[install.Change]bool
var _ = install.Change{}
var _ func(*install.Change) (int, bool) = (*install.Change).Before
var _ func(*install.Change) error = (*install.Change).Close
var _ func(*install.Change) int = (*install.Change).Generation
var _ func(*install.Change, context.Context) error = (*install.Change).Probe
var _ func(*install.Change, context.Context) error = (*install.Change).Reload
var _ func(*install.Change, context.Context) error = (*install.Change).RollBack
var _ func(*install.Change) []string = (*install.Change).Services

func _() { x := install.Changed; var _ *generation.Harm = &x }

var _ = map[bool]string{install.Changed == "changed": "as it was", false: "another value"}

func _(x *install.Damage) { var _ *generation.Damage = x }

var _ map[install.Damage]bool
var _ = install.Damage{}

func _(v string)          { x := install.Damage{File: v}; v = *same(&v, &x.File) }
func _(v string)          { x := install.Damage{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v generation.Harm) { x := install.Damage{Harm: v}; v = *same(&v, &x.Harm) }
func _(v bool)            { x := install.Damage{Mended: v}; v = *same(&v, &x.Mended) }

var _ func(install.Damage) bool = install.Damage.Lost
var _ func(install.Damage, string) bool = install.Damage.Spoils
var _ func(install.Damage) string = install.Damage.String

func _() { x := install.DefaultRunDir; var _ *string = &x }

var _ = map[bool]string{install.DefaultRunDir == "/run/omen-agent": "as it was", false: "another value"}

func _() { x := install.DefaultStateDir; var _ *string = &x }

var _ = map[bool]string{install.DefaultStateDir == "/var/lib/omen-agent": "as it was", false: "another value"}
var _ func(context.Context, []install.Order, func(install.Stage)) ([]*install.Delivery, error) = install.Deliver
var _ = install.Delivery{}

func _(v int)      { x := install.Delivery{Generation: v}; v = *same(&v, &x.Generation) }
func _(v int)      { x := install.Delivery{From: v}; v = *same(&v, &x.From) }
func _(v []string) { x := install.Delivery{Services: v}; v = *same(&v, &x.Services) }
func _(v []install.Certificate) {
	x := install.Delivery{Certificates: v}
	v = *same(&v, &x.Certificates)
}
func _(v []install.Doubt)    { x := install.Delivery{Doubts: v}; v = *same(&v, &x.Doubts) }
func _(v install.Stage)      { x := install.Delivery{Stage: v}; v = *same(&v, &x.Stage) }
func _(v error)              { x := install.Delivery{Err: v}; v = *same(&v, &x.Err) }
func _(v bool)               { x := install.Delivery{RolledBack: v}; v = *same(&v, &x.RolledBack) }
func _(v *install.Reloading) { x := install.Delivery{Reloading: v}; v = *same(&v, &x.Reloading) }

var _ map[install.Doubt]bool
var _ = install.Doubt{}

func _(v string) { x := install.Doubt{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v string) { x := install.Doubt{Reason: v}; v = *same(&v, &x.Reason) }
func _(v string) { x := install.Doubt{Remedy: v}; v = *same(&v, &x.Remedy) }
func _(v bool)   { x := install.Doubt{Outdated: v}; v = *same(&v, &x.Outdated) }

var _ *error = &install.ErrBusy
var _ *error = &install.ErrDamaged
var _ *error = &install.ErrKeyInTPM
var _ *error = &install.ErrMissingUser
var _ *error = &install.ErrMoved
var _ *error = &install.ErrNoPlainKey
var _ *error = &install.ErrNoReturn
var _ *error = &install.ErrNotAdoptable
var _ *error = &install.ErrNotInstalled
var _ *error = &install.ErrNotMemory
var _ *error = &install.ErrNothingBetter
var _ *error = &install.ErrOccupied
var _ *error = &install.ErrReloading
var _ *error = &install.ErrSpoiled
var _ *error = &install.ErrUnproven
var _ *error = &install.ErrUnreadable

func _(x *install.Files) { var _ *fileset.Files = x }

var _ map[install.Files]bool
var _ = install.Files{}

func _(v string) { x := install.Files{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v string) { x := install.Files{Key: v}; v = *same(&v, &x.Key) }
func _(v string) { x := install.Files{Combined: v}; v = *same(&v, &x.Combined) }
func _(v string) { x := install.Files{Leaf: v}; v = *same(&v, &x.Leaf) }
func _(v string) { x := install.Files{Intermediates: v}; v = *same(&v, &x.Intermediates) }
func _(v string) { x := install.Files{CA: v}; v = *same(&v, &x.CA) }
func _(v string) { x := install.Files{PKCS12: v}; v = *same(&v, &x.PKCS12) }
func _(v string) { x := install.Files{PasswordFile: v}; v = *same(&v, &x.PasswordFile) }
func _(v string) { x := install.Files{Owner: v}; v = *same(&v, &x.Owner) }
func _(v uint32) { x := install.Files{KeyMode: v}; v = *same(&v, &x.KeyMode) }
func _(v bool)   { x := install.Files{Alone: v}; v = *same(&v, &x.Alone) }

var _ func(install.Files, string, beneath.File, []byte, []byte) ([]beneath.File, error) = install.Files.Make
var _ map[install.Finding]bool
var _ = install.Finding{}

func _(v string) { x := install.Finding{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v string) { x := install.Finding{Agent: v}; v = *same(&v, &x.Agent) }
func _(v string) { x := install.Finding{Check: v}; v = *same(&v, &x.Check) }
func _(v string) { x := install.Finding{Detail: v}; v = *same(&v, &x.Detail) }
func _(v string) { x := install.Finding{Did: v}; v = *same(&v, &x.Did) }
func _(v error)  { x := install.Finding{Err: v}; v = *same(&v, &x.Err) }

var _ func(install.Finding) (string, bool) = install.Finding.NotChecked
var _ func(install.Finding) bool = install.Finding.PortClosed

func _() { x := install.General; var _ *string = &x }

var _ = map[bool]string{install.General == "general": "as it was", false: "another value"}
var _ = install.Handout{}

func _(v *x509.Certificate) { x := install.Handout{Leaf: v}; v = *same(&v, &x.Leaf) }
func _(v [][]byte)          { x := install.Handout{Chain: v}; v = *same(&v, &x.Chain) }
func _(v install.KeyPEM)    { x := install.Handout{Key: v}; v = *same(&v, &x.Key) }
func _(v [][]byte)          { x := install.Handout{Roots: v}; v = *same(&v, &x.Roots) }
func _(x *install.Harm)     { var _ *generation.Harm = x }
func _(x *install.Harm)     { _ = (*string)(x) }

var _ = install.Inspected{}

func _(v install.Certificate) { x := install.Inspected{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v []*x509.Certificate) { x := install.Inspected{Presented: v}; v = *same(&v, &x.Presented) }
func _(v error)               { x := install.Inspected{Missing: v}; v = *same(&v, &x.Missing) }
func _(v []string)            { x := install.Inspected{DNSNames: v}; v = *same(&v, &x.DNSNames) }
func _(v []string)            { x := install.Inspected{Addresses: v}; v = *same(&v, &x.Addresses) }
func _(v []string)            { x := install.Inspected{URIs: v}; v = *same(&v, &x.URIs) }
func _(v error)               { x := install.Inspected{Usage: v}; v = *same(&v, &x.Usage) }
func _(v error)               { x := install.Inspected{Pair: v}; v = *same(&v, &x.Pair) }
func _(v error)               { x := install.Inspected{Chain: v}; v = *same(&v, &x.Chain) }

var _ = install.Installed{}

func _(v int)              { x := install.Installed{Generation: v}; v = *same(&v, &x.Generation) }
func _(v bool)             { x := install.Installed{Unproven: v}; v = *same(&v, &x.Unproven) }
func _(v []install.Damage) { x := install.Installed{Damage: v}; v = *same(&v, &x.Damage) }
func _(v []install.Certificate) {
	x := install.Installed{Certificates: v}
	v = *same(&v, &x.Certificates)
}
func _(v []install.Doubt)    { x := install.Installed{Doubts: v}; v = *same(&v, &x.Doubts) }
func _(v []string)           { x := install.Installed{Down: v}; v = *same(&v, &x.Down) }
func _(v *install.Reloading) { x := install.Installed{Reloading: v}; v = *same(&v, &x.Reloading) }

var _ func(*install.Installed, string) bool = (*install.Installed).Keyless
var _ = install.Installer{}

func _(v string)              { x := install.Installer{Root: v}; v = *same(&v, &x.Root) }
func _(v string)              { x := install.Installer{StateDir: v}; v = *same(&v, &x.StateDir) }
func _(v install.Set)         { x := install.Installer{Set: v}; v = *same(&v, &x.Set) }
func _(v install.Trust)       { x := install.Installer{Trust: v}; v = *same(&v, &x.Trust) }
func _(v install.Opener)      { x := install.Installer{Open: v}; v = *same(&v, &x.Open) }
func _(v install.SignFunc)    { x := install.Installer{Sign: v}; v = *same(&v, &x.Sign) }
func _(v *slog.Logger)        { x := install.Installer{Log: v}; v = *same(&v, &x.Log) }
func _(v time.Duration)       { x := install.Installer{Outage: v}; v = *same(&v, &x.Outage) }
func _(v keylime.Attestation) { x := install.Installer{Attestation: v}; v = *same(&v, &x.Attestation) }
func _(v bool)                { x := install.Installer{StartAttestation: v}; v = *same(&v, &x.StartAttestation) }

var _ func(*install.Installer, context.Context, []install.Item, func(verifier *probe.Client, registrar *probe.Client) error) error = (*install.Installer).AsTenant
var _ func(*install.Installer, context.Context, []install.Item) (install.Answers, error) = (*install.Installer).Ask
var _ func(*install.Installer, context.Context, []install.Item) []install.Finding = (*install.Installer).Attested
var _ func(*install.Installer, context.Context, []install.Item) error = (*install.Installer).AwaitReload
var _ func(*install.Installer, context.Context, []install.Item) ([]string, error) = (*install.Installer).Behind
var _ func(*install.Installer, context.Context, []install.Item) error = (*install.Installer).CheckAttestation
var _ func(*install.Installer, context.Context, []install.Item) ([]install.Finding, error) = (*install.Installer).CheckPorts
var _ func(*install.Installer) (*install.Installed, error) = (*install.Installer).Current
var _ func(*install.Installer) ([]install.Damage, error) = (*install.Installer).Damage
var _ func(*install.Installer) ([]string, error) = (*install.Installer).Detach
var _ func(*install.Installer, context.Context, []install.Item) error = (*install.Installer).EnableAttestation
var _ func(*install.Installer, string) (*install.Handout, error) = (*install.Installer).Handout
var _ func(*install.Installer) error = (*install.Installer).InMemory
var _ func(*install.Installer, []install.Item) ([]install.Inspected, error) = (*install.Installer).Inspect
var _ func(*install.Installer, context.Context, []install.Item) (*install.Change, error) = (*install.Installer).Install
var _ func(*install.Installer, context.Context, install.Item) error = (*install.Installer).KeepsInMemory
var _ func(*install.Installer) (*install.Lock, error) = (*install.Installer).Lock
var _ func(*install.Installer) error = (*install.Installer).MoveDamagedAside
var _ func(*install.Installer, []install.Item) (bool, error) = (*install.Installer).OtherTrust
var _ func(*install.Installer) *install.Reloading = (*install.Installer).Reloading
var _ func(*install.Installer) ([]install.Damage, error) = (*install.Installer).Repair
var _ func(*install.Installer, context.Context, []install.Item, func(install.Stage)) (*install.Delivery, error) = (*install.Installer).Resume
var _ func(*install.Installer, context.Context, []install.Item) (*install.Change, error) = (*install.Installer).Return
var _ func(*install.Installer, context.Context, []install.Item) []error = (*install.Installer).Revive
var _ func(*install.Installer, context.Context, []install.Item) ([]install.Finding, error) = (*install.Installer).Served
var _ func(*install.Installer) ([]install.Set, error) = (*install.Installer).Sets
var _ func(*install.Installer, context.Context, []install.Item) ([]install.Spoiled, error) = (*install.Installer).Spoiled
var _ func(*install.Installer, []install.Item) (*install.State, error) = (*install.Installer).State
var _ func(*install.Installer, context.Context, []install.Item) install.Survey = (*install.Installer).Survey
var _ func(*install.Installer, context.Context, []install.Item) (*install.AgentSurvey, error) = (*install.Installer).SurveyAgent
var _ func(*install.Installer, *install.Lock) *install.Installer = (*install.Installer).Under
var _ func(*install.Installer, context.Context, []install.Item) (*install.Uninstalled, error) = (*install.Installer).Uninstall
var _ func(*install.Installer, context.Context, install.Opener) ([]string, error) = (*install.Installer).Unseal
var _ func(*install.Installer, context.Context, []install.Item) []install.Finding = (*install.Installer).Verify
var _ func(*install.Installer, context.Context, []install.Item, func(install.Tenant) error) error = (*install.Installer).WithTenant

func _() { x := install.Installing; var _ *install.Stage = &x }

var _ = map[bool]string{install.Installing == "install": "as it was", false: "another value"}
var _ = install.Item{}

func _(v string)           { x := install.Item{Name: v}; v = *same(&v, &x.Name) }
func _(v string)           { x := install.Item{Profile: v}; v = *same(&v, &x.Profile) }
func _(v x509.ExtKeyUsage) { x := install.Item{Usage: v}; v = *same(&v, &x.Usage) }
func _(v install.Files)    { x := install.Item{Files: v}; v = *same(&v, &x.Files) }
func _(v []byte)           { x := install.Item{Chain: v}; v = *same(&v, &x.Chain) }
func _(v install.KeyPEM)   { x := install.Item{Key: v}; v = *same(&v, &x.Key) }
func _(v []byte)           { x := install.Item{Sealed: v}; v = *same(&v, &x.Sealed) }
func _(v []byte)           { x := install.Item{CA: v}; v = *same(&v, &x.CA) }
func _(v install.Output)   { x := install.Item{Output: v}; v = *same(&v, &x.Output) }
func _(v keylime.Mode)     { x := install.Item{Mode: v}; v = *same(&v, &x.Mode) }
func _(v []string)         { x := install.Item{Agents: v}; v = *same(&v, &x.Agents) }
func _(v string)           { x := install.Item{AgentVersion: v}; v = *same(&v, &x.AgentVersion) }
func _(v install.Service)  { x := install.Item{Service: v}; v = *same(&v, &x.Service) }
func _(v install.Judge)    { x := install.Item{Judged: v}; v = *same(&v, &x.Judged) }
func _(v bool)             { x := install.Item{KnownReader: v}; v = *same(&v, &x.KnownReader) }
func _(v string)           { x := install.Item{Advice: v}; v = *same(&v, &x.Advice) }
func _(x *install.Judge)   { _ = (*func(chain []byte, ca []byte) bool)(x) }
func _()                   { x := install.KeyInFile; var _ *string = &x }

var _ = map[bool]string{install.KeyInFile == "file": "as it was", false: "another value"}

func _() { x := install.KeyInTPM; var _ *string = &x }

var _ = map[bool]string{install.KeyInTPM == "tpm": "as it was", false: "another value"}

func _(x *install.KeyPEM) { var _ *keypair.KeyPEM = x }
func _(x *install.KeyPEM) { _ = (*[]byte)(x) }

var _ func(install.KeyPEM, fmt.State, rune) = install.KeyPEM.Format
var _ func(install.KeyPEM) string = install.KeyPEM.GoString
var _ func(install.KeyPEM) slog.Value = install.KeyPEM.LogValue
var _ func(install.KeyPEM) ([]byte, error) = install.KeyPEM.MarshalText
var _ func(install.KeyPEM) string = install.KeyPEM.String

func _() { x := install.KeySealed; var _ *string = &x }

var _ = map[bool]string{install.KeySealed == "sealed": "as it was", false: "another value"}
var _ *install.Set = &install.KeylimeSet
var _ map[install.Lock]bool
var _ = install.Lock{}
var _ func(*install.Lock) error = (*install.Lock).Close

func _() { x := install.Missing; var _ *generation.Harm = &x }

var _ = map[bool]string{install.Missing == "missing": "as it was", false: "another value"}

func _(x *install.Opener) { var _ *fileset.Opener = x }
func _(x *install.Opener) {
	_ = (*func(ctx context.Context, text []byte, leaf *x509.Certificate) (keypair.KeyPEM, error))(x)
}

var _ = install.Order{}

func _(v *install.Installer) { x := install.Order{Installer: v}; v = *same(&v, &x.Installer) }
func _(v []install.Item)     { x := install.Order{Items: v}; v = *same(&v, &x.Items) }
func _(v bool)               { x := install.Order{Back: v}; v = *same(&v, &x.Back) }

var _ func(install.Order, context.Context, []install.Item, func(verifier *probe.Client, registrar *probe.Client) error) error = install.Order.AsTenant
var _ func(install.Order, context.Context, []install.Item) (install.Answers, error) = install.Order.Ask
var _ func(install.Order, context.Context, []install.Item) []install.Finding = install.Order.Attested
var _ func(install.Order, context.Context, []install.Item) error = install.Order.AwaitReload
var _ func(install.Order, context.Context, []install.Item) ([]string, error) = install.Order.Behind
var _ func(install.Order, context.Context, []install.Item) error = install.Order.CheckAttestation
var _ func(install.Order, context.Context, []install.Item) ([]install.Finding, error) = install.Order.CheckPorts
var _ func(install.Order) (*install.Installed, error) = install.Order.Current
var _ func(install.Order) ([]install.Damage, error) = install.Order.Damage
var _ func(install.Order) ([]string, error) = install.Order.Detach
var _ func(install.Order, context.Context, []install.Item) error = install.Order.EnableAttestation
var _ func(install.Order, string) (*install.Handout, error) = install.Order.Handout
var _ func(install.Order) error = install.Order.InMemory
var _ func(install.Order, []install.Item) ([]install.Inspected, error) = install.Order.Inspect
var _ func(install.Order, context.Context, []install.Item) (*install.Change, error) = install.Order.Install
var _ func(install.Order, context.Context, install.Item) error = install.Order.KeepsInMemory
var _ func(install.Order) (*install.Lock, error) = install.Order.Lock
var _ func(install.Order) error = install.Order.MoveDamagedAside
var _ func(install.Order, []install.Item) (bool, error) = install.Order.OtherTrust
var _ func(install.Order) *install.Reloading = install.Order.Reloading
var _ func(install.Order) ([]install.Damage, error) = install.Order.Repair
var _ func(install.Order, context.Context, []install.Item, func(install.Stage)) (*install.Delivery, error) = install.Order.Resume
var _ func(install.Order, context.Context, []install.Item) (*install.Change, error) = install.Order.Return
var _ func(install.Order, context.Context, []install.Item) []error = install.Order.Revive
var _ func(install.Order, context.Context, []install.Item) ([]install.Finding, error) = install.Order.Served
var _ func(install.Order) ([]install.Set, error) = install.Order.Sets
var _ func(install.Order, context.Context, []install.Item) ([]install.Spoiled, error) = install.Order.Spoiled
var _ func(install.Order, []install.Item) (*install.State, error) = install.Order.State
var _ func(install.Order, context.Context, []install.Item) install.Survey = install.Order.Survey
var _ func(install.Order, context.Context, []install.Item) (*install.AgentSurvey, error) = install.Order.SurveyAgent
var _ func(install.Order, *install.Lock) *install.Installer = install.Order.Under
var _ func(install.Order, context.Context, []install.Item) (*install.Uninstalled, error) = install.Order.Uninstall
var _ func(install.Order, context.Context, install.Opener) ([]string, error) = install.Order.Unseal
var _ func(install.Order, context.Context, []install.Item) []install.Finding = install.Order.Verify
var _ func(install.Order, context.Context, []install.Item, func(install.Tenant) error) error = install.Order.WithTenant
var _ map[install.Output]bool
var _ = install.Output{}

func _(v string) { x := install.Output{PEM: v}; v = *same(&v, &x.PEM) }
func _(v string) { x := install.Output{SPIFFE: v}; v = *same(&v, &x.SPIFFE) }
func _(v string) { x := install.Output{TrustDomain: v}; v = *same(&v, &x.TrustDomain) }
func _()         { x := install.PlainLost; var _ *generation.Harm = &x }

var _ = map[bool]string{install.PlainLost == "plain key does not belong to the certificate": "as it was", false: "another value"}

func _() { x := install.Probing; var _ *install.Stage = &x }

var _ = map[bool]string{install.Probing == "probe": "as it was", false: "another value"}
var _ map[install.Reloading]bool
var _ = install.Reloading{}

func _(v string)    { x := install.Reloading{Command: v}; v = *same(&v, &x.Command) }
func _(v time.Time) { x := install.Reloading{Since: v}; v = *same(&v, &x.Since) }
func _()            { x := install.Reowned; var _ *generation.Harm = &x }

var _ = map[bool]string{install.Reowned == "mode or owner changed": "as it was", false: "another value"}

func _() { x := install.ReregisterRemedy; var _ *string = &x }

func _() { x := install.Restarting; var _ *install.Stage = &x }

var _ = map[bool]string{install.Restarting == "reload": "as it was", false: "another value"}
var _ = install.Service{}

func _(v string)   { x := install.Service{Unit: v}; v = *same(&v, &x.Unit) }
func _(v []string) { x := install.Service{Start: v}; v = *same(&v, &x.Start) }
func _(v string)   { x := install.Service{User: v}; v = *same(&v, &x.User) }
func _(v string)   { x := install.Service{Log: v}; v = *same(&v, &x.Log) }
func _(v string)   { x := install.Service{PIDFile: v}; v = *same(&v, &x.PIDFile) }
func _(v string)   { x := install.Service{Probe: v}; v = *same(&v, &x.Probe) }
func _(v string)   { x := install.Service{Action: v}; v = *same(&v, &x.Action) }
func _(v []string) { x := install.Service{Reload: v}; v = *same(&v, &x.Reload) }
func _(v string)   { x := install.Service{Signal: v}; v = *same(&v, &x.Signal) }
func _(v string)   { x := install.Service{Program: v}; v = *same(&v, &x.Program) }

var _ map[install.Set]bool
var _ = install.Set{}

func _(v string)            { x := install.Set{Name: v}; v = *same(&v, &x.Name) }
func _(v string)            { x := install.Set{Folder: v}; v = *same(&v, &x.Folder) }
func _(x *install.SignFunc) { var _ *keypair.SignFunc = x }
func _(x *install.SignFunc) {
	_ = (*func(ctx context.Context, key []byte, digest []byte) (signature []byte, err error))(x)
}

var _ map[install.Spoiled]bool
var _ = install.Spoiled{}

func _(v string)         { x := install.Spoiled{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v error)          { x := install.Spoiled{Err: v}; v = *same(&v, &x.Err) }
func _(x *install.Stage) { _ = (*string)(x) }

var _ = install.State{}

func _(v install.Installed)   { x := install.State{Installed: v}; v = *same(&v, &x.Installed) }
func _(v []install.Inspected) { x := install.State{Inspected: v}; v = *same(&v, &x.Inspected) }
func _(v []*x509.Certificate) { x := install.State{Roots: v}; v = *same(&v, &x.Roots) }
func _(v bool)                { x := install.State{OtherTrust: v}; v = *same(&v, &x.OtherTrust) }
func _(v error)               { x := install.State{TrustErr: v}; v = *same(&v, &x.TrustErr) }
func _(v bool)                { x := install.State{ReloadEnded: v}; v = *same(&v, &x.ReloadEnded) }
func _(v bool)                { x := install.State{NeedsRepair: v}; v = *same(&v, &x.NeedsRepair) }
func _(v bool)                { x := install.State{NoFolder: v}; v = *same(&v, &x.NoFolder) }

var _ func(*install.State, string) bool = (*install.State).Keyless
var _ = install.Survey{}

func _(v []install.Surveyed) { x := install.Survey{Services: v}; v = *same(&v, &x.Services) }
func _(v []keylime.Finding)  { x := install.Survey{Settings: v}; v = *same(&v, &x.Settings) }
func _(v []error)            { x := install.Survey{Errs: v}; v = *same(&v, &x.Errs) }

var _ map[install.Surveyed]bool
var _ = install.Surveyed{}

func _(v string) { x := install.Surveyed{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v string) { x := install.Surveyed{Profile: v}; v = *same(&v, &x.Profile) }
func _(v string) { x := install.Surveyed{Service: v}; v = *same(&v, &x.Service) }
func _(v string) { x := install.Surveyed{User: v}; v = *same(&v, &x.User) }
func _(v string) { x := install.Surveyed{Address: v}; v = *same(&v, &x.Address) }
func _(v error)  { x := install.Surveyed{Missing: v}; v = *same(&v, &x.Missing) }
func _(v error)  { x := install.Surveyed{Startable: v}; v = *same(&v, &x.Startable) }
func _(v error)  { x := install.Surveyed{Alive: v}; v = *same(&v, &x.Alive) }
func _(v error)  { x := install.Surveyed{Version: v}; v = *same(&v, &x.Version) }
func _()         { x := install.Switched; var _ *install.Stage = &x }

var _ = map[bool]string{install.Switched == "switched": "as it was", false: "another value"}
var _ = install.Tenant{}

func _(v *probe.Client)    { x := install.Tenant{Verifier: v}; v = *same(&v, &x.Verifier) }
func _(v *probe.Client)    { x := install.Tenant{Registrar: v}; v = *same(&v, &x.Registrar) }
func _(v *tls.Certificate) { x := install.Tenant{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v []byte)           { x := install.Tenant{Bundle: v}; v = *same(&v, &x.Bundle) }
func _(v func(key string, fallback string) string) {
	x := install.Tenant{Setting: v}
	v = *same(&v, &x.Setting)
}

var _ = install.Trust{}

func _(v []byte) { x := install.Trust{Servers: v}; v = *same(&v, &x.Servers) }
func _(v []byte) { x := install.Trust{Clients: v}; v = *same(&v, &x.Clients) }

var _ = install.Uninstalled{}

func _(v string)   { x := install.Uninstalled{Folder: v}; v = *same(&v, &x.Folder) }
func _(v []string) { x := install.Uninstalled{Restarted: v}; v = *same(&v, &x.Restarted) }
func _(v []string) { x := install.Uninstalled{Stopped: v}; v = *same(&v, &x.Stopped) }
func _(v []string) { x := install.Uninstalled{Warnings: v}; v = *same(&v, &x.Warnings) }
