// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

// unverifiedNotRunning returns the [UnverifiedCertificate] for a service that was left stopped. For
// a service without a unit, the state is only inferred from its closed port. Such a service may be
// running but not yet configured to use the files.
func unverifiedNotRunning(hs *hostState, svc *managedService) *UnverifiedCertificate {
	if conflict := svc.initialState.conflict; conflict != nil {
		reason := fmt.Sprintf("%s is not running, and was not started because it is disabled and %s", svc.controller.Name(), conflict.cause)
		return &UnverifiedCertificate{Certificate: svc.certName, Reason: reason, Remedy: conflict.hint()}
	}
	if svc.initialState.status.Activity != service.Unknown {
		return &UnverifiedCertificate{Certificate: svc.certName, Reason: svc.controller.Name() + " is not running; it will load the new certificate when it starts"}
	}
	reason := "nothing is listening at " + svc.address
	if len(svc.reload.Command) > 0 {
		reason += ", so " + svc.reload.Command[0] + " was not run"
	}
	return &UnverifiedCertificate{Certificate: svc.certName, Reason: reason, Remedy: findMember(hs.members, svc.profile.Name).item.Advice}
}

// unverifiedRestartBlocked returns the [UnverifiedCertificate] for a service that must not be
// restarted.
func unverifiedRestartBlocked(svc *managedService, cause error) *UnverifiedCertificate {
	reason := fmt.Sprintf("%s keeps using its current certificate, and will load the new one at its next start: %v", svc.controller.Name(), cause)
	return &UnverifiedCertificate{Certificate: svc.certName, Reason: reason, Remedy: errhint.Of(cause)}
}

// errStillStarting is the cancellation cause when a previously stopped service takes too long to
// start.
var errStillStarting = fmt.Errorf("it is still starting after %s", settleTimeout)

// unverifiedStartFailed returns the [UnverifiedCertificate] for a previously stopped service that
// failed to start with the new certificate.
func unverifiedStartFailed(ctx context.Context, hs *hostState, svc *managedService, err error) *UnverifiedCertificate {
	if errors.Is(context.Cause(ctx), errStillStarting) {
		err = errStillStarting
	}
	reason := fmt.Sprintf("%s was not running, and did not start with the new certificate: %v", svc.controller.Name(), err)
	hint := errhint.Of(err)
	switch {
	case svc.initialState.portTaken:
		port := probe.Port(svc.address)
		reason += fmt.Sprintf("; port %d is taken by %s", port, service.DescribeListener(port))
	case !hs.current.hasManagedCert(svc.certName): // the service may not be configured yet
		hint = strings.TrimSpace(hint + "\n" + hs.generalMember.item.Advice)
	}
	return &UnverifiedCertificate{Certificate: svc.certName, Reason: reason, Remedy: hint}
}

// unverifiedNotServed returns the [UnverifiedCertificate] for a service that fails its probe, if
// that failure is not a regression.
func unverifiedNotServed(hs *hostState, svc *managedService, err error) *UnverifiedCertificate {
	unverified := &UnverifiedCertificate{Certificate: svc.certName, Reason: fmt.Sprintf("cannot check which certificate %s serves: %v", svc.address, err)}
	if errors.As(err, new(*probe.WrongLeafError)) {
		unverified.Reason = fmt.Sprintf("%s serves a different certificate, as it did before the renewal", svc.address)
	}
	unverified.Remedy = hs.generalMember.item.Advice
	if errors.Is(err, errNoRealName) {
		unverified.Reason = errNoRealName.Error() + "; " + realNameHint
		return unverified
	}
	if unverified.Remedy != "" {
		unverified.Reason += "; if it listens elsewhere, set probe in [certificate.service]"
		return unverified
	}
	files := hs.config.Set.Folder
	if !hs.generalMember.item.Files.Alone {
		files = fmt.Sprintf("%[1]s.crt and %[1]s.key", files+"/"+svc.certName)
	}
	unverified.Remedy = fmt.Sprintf("point the service's configuration at %s, and then reload it. If it listens on another address, set probe in [certificate.service]", files)
	return unverified
}

// unverifiedUnknownNames returns the [UnverifiedCertificate] for a service that has loaded its new
// certificate, but has a virtual host for none of the names that can be requested.
func unverifiedUnknownNames(svc *managedService, err error) *UnverifiedCertificate {
	if errors.Is(err, errNoRealName) {
		return &UnverifiedCertificate{Certificate: svc.certName, Reason: errNoRealName.Error(), Remedy: realNameHint}
	}
	reason := svc.address + " presents the new certificate only for names that are no longer in it"
	return &UnverifiedCertificate{Certificate: svc.certName, Reason: reason, Remedy: "add the new names to the service's configuration, and then reload it"}
}

// unverifiedNoProbe returns the [UnverifiedCertificate] for the first certificate of a service that
// has no probe address.
func unverifiedNoProbe(item Item) UnverifiedCertificate {
	return UnverifiedCertificate{Certificate: item.Name, Reason: "omen-agent has no way to check which certificate the program uses", Remedy: item.Advice}
}

// ownerHint is shown when a key's owner defaulted to root because the service's user is unknown.
const ownerHint = `the key is owned by root. If the program reads it as another user, set owner = "USER" in [certificate.files]`

// mayLackKeyAccess reports whether the owner of the key was guessed, and no better explanation is known.
func mayLackKeyAccess(hs *hostState) bool {
	m := hs.generalMember
	if m == nil || !m.owner.guessed {
		return false
	}
	if m.service == nil {
		return true
	}
	before := m.service.initialState
	if m.service.wasLeftStopped {
		return false // it has not tried to read the key
	}
	return !before.portTaken && !before.servedInstalled
}

// logUnverified logs a warning about an unverified certificate. It adds ownerHint if the key's
// owner was guessed, and returns the updated entry. omen-agent recognizes the warning by its message,
// so that a terminal does not show it twice.
func logUnverified(hs *hostState, unverified UnverifiedCertificate) UnverifiedCertificate {
	if mayLackKeyAccess(hs) {
		unverified.Remedy = strings.TrimPrefix(unverified.Remedy+"\n"+ownerHint, "\n")
	}
	hs.config.Log.Warn("certificate is installed, but not verified", "certificate", unverified.Certificate, "reason", unverified.Reason, "hint", unverified.Remedy)
	return unverified
}

// addOwnerHint adds ownerHint to a service's error if the owner of its key was guessed.
func addOwnerHint(hs *hostState, err error) error {
	if !mayLackKeyAccess(hs) {
		return err
	}
	return &errhint.Error{Err: err, Hint: strings.TrimPrefix(errhint.Of(err)+"; "+ownerHint, "; ")}
}

// addTimeoutHint adds a hint to the error of a service that did not serve its new certificate in
// time.
func addTimeoutHint(set Set, svc *managedService, err error) error {
	const table = " in [certificate.service]"
	hint := "read the service's own log, which says why if it has rejected the new files. Otherwise, point the service's configuration at the files in " + set.Folder + ", and not at a copy"
	const otherwise = ". If it already reads them"
	_, isUnit := svc.controller.(*service.Unit)
	switch outcome := probe.Classify(err); {
	case outcome == probe.HandshakeFailed || errors.Is(err, service.ErrNotRunning):
		return err
	case len(svc.reload.Command) > 0:
		hint += otherwise + " and needs more time, make " + svc.reload.Command[0] + " wait until the service uses the new certificate"
	case outcome == probe.NotListening:
		hint = "set probe" + table + " to the address where the service listens"
	case svc.action == ActReload: // a service that has rejected its configuration would not survive a restart
	case svc.action == ActNone:
		hint += otherwise + ", specify how to reload the service by setting unit, reload or signal" + table
	case isUnit:
		hint += otherwise + " and needs more time, raise TimeoutStartSec= of " + svc.controller.Name()
	}
	if probe.Classify(err) == probe.WrongCertificate {
		hint += ". " + mountHint
	}
	return &errhint.Error{Err: err, Hint: hint}
}

// mountHint applies to a service that keeps its previous certificate.
const mountHint = "A container must mount the whole directory, because a mount of a single file keeps the old file"

// addLikelyCauses extends a service's error with the differences between the old and the new files
// that could explain it: a different key owner, or a change from RSA to ECDSA.
func addLikelyCauses(hs *hostState, next snapshot, svc *managedService, err error) error {
	var causes, hints []string
	for _, old := range hs.liveFiles(hs.lastVerified.withNeighbours()) {
		if replacement, ok := fileset.Find(next.files, old.Name); ok && replacement.UID != old.UID && bytes.Contains(old.Content, []byte("PRIVATE KEY-----")) {
			user := hs.config.accounts().ByUID(old.UID, old.GID).Name
			causes = append(causes, fmt.Sprintf("%s was previously owned by user %s", old.Name, user))
			hints = append(hints, fmt.Sprintf("set owner = %q in [certificate.files]", user))
			break
		}
	}
	if hasKeyAlgorithm(svc.initialState.leaf, x509.RSA) && hasKeyAlgorithm(next.leaf(svc.certName), x509.ECDSA) {
		causes = append(causes, "the previous certificate had an RSA key, but the new one has an elliptic-curve key (ECDSA)")
		hints = append(hints, "allow ECDSA ciphers in the program's configuration")
	}
	if len(causes) == 0 || !next.managed {
		return err
	}
	if hint := errhint.Of(err); hint != "" && errors.As(err, new(*service.ReloadError)) {
		hints = append([]string{hint}, hints...)
	}
	return errhint.Errorf(strings.Join(hints, "; "), "%w (%s)", err, strings.Join(causes, "; "))
}

func hasKeyAlgorithm(leaf *x509.Certificate, algorithm x509.PublicKeyAlgorithm) bool {
	return leaf != nil && leaf.PublicKeyAlgorithm == algorithm
}
