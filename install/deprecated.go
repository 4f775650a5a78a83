// SPDX-License-Identifier: Apache-2.0

package install

import "context"

// ReregisterRemedy is the former name of [ReregisterHint].
//
// Deprecated: Use ReregisterHint.
const ReregisterRemedy = ReregisterHint

// Judge is the former name of [ChainVerifier].
//
// Deprecated: Use ChainVerifier.
type Judge = ChainVerifier

// Doubt is the former name of [UnverifiedCertificate].
//
// Deprecated: Use UnverifiedCertificate.
type Doubt = UnverifiedCertificate

// Spoiled is the former name of [DamagedCertificate].
//
// Deprecated: Use DamagedCertificate.
type Spoiled = DamagedCertificate

// Harm is the former name of [DamageKind].
//
// Deprecated: Use DamageKind.
type Harm = DamageKind

// Answers is the former name of [ProbeResults].
//
// Deprecated: Use ProbeResults.
type Answers = ProbeResults

// Handout is the former name of [ExportedCertificate].
//
// Deprecated: Use ExportedCertificate.
type Handout = ExportedCertificate

// ErrSpoiled is the former name of [ErrCannotCarryOver].
//
// Deprecated: Use ErrCannotCarryOver.
var ErrSpoiled = ErrCannotCarryOver

// ErrUnproven is the former name of [ErrUnverified].
//
// Deprecated: Use ErrUnverified.
var ErrUnproven = ErrUnverified

// ErrNothingBetter is the former name of [ErrRollbackImpossible].
//
// Deprecated: Use ErrRollbackImpossible.
var ErrNothingBetter = ErrRollbackImpossible

// ErrNoReturn is the former name of [ErrNoUsablePrevious].
//
// Deprecated: Use ErrNoUsablePrevious.
var ErrNoReturn = ErrNoUsablePrevious

// Ask is the former name of [Installer.ProbeServices].
//
// Deprecated: Use ProbeServices.
func (i *Installer) Ask(ctx context.Context, items []Item) (results ProbeResults, err error) {
	return i.ProbeServices(ctx, items)
}

// Spoiled is the former name of [Installer.DamagedCertificates].
//
// Deprecated: Use DamagedCertificates.
func (i *Installer) Spoiled(ctx context.Context, items []Item) (damaged []DamagedCertificate, err error) {
	return i.DamagedCertificates(ctx, items)
}

// Behind is the former name of [Installer.StaleCertificates].
//
// Deprecated: Use StaleCertificates.
func (i *Installer) Behind(ctx context.Context, items []Item) ([]string, error) {
	return i.StaleCertificates(ctx, items)
}

// Under is the former name of [Installer.WithLock].
//
// Deprecated: Use WithLock.
func (i *Installer) Under(lock *Lock) *Installer {
	return i.WithLock(lock)
}

// Revive is the former name of [Installer.RestartDownServices].
//
// Deprecated: Use RestartDownServices.
func (i *Installer) Revive(ctx context.Context, items []Item) (errs []error) {
	return i.RestartDownServices(ctx, items)
}

// Handout is the former name of [Installer.Export].
//
// Deprecated: Use Export.
func (i *Installer) Handout(certificate string) (*ExportedCertificate, error) {
	return i.Export(certificate)
}

// OtherTrust is the former name of [Installer.TrustChanged].
//
// Deprecated: Use TrustChanged.
func (i *Installer) OtherTrust(items []Item) (bool, error) {
	return i.TrustChanged(items)
}

// Return is the former name of [Installer.InstallPrevious].
//
// Deprecated: Use InstallPrevious.
func (i *Installer) Return(ctx context.Context, items []Item) (*Change, error) {
	return i.InstallPrevious(ctx, items)
}
