// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
)

// unverifiedNotRunning is the doubt about a service that was left stopped. A service without a unit may run,
// and only not be configured for the files yet.
func unverifiedNotRunning(hs *hostState, svc *managedService) *Doubt {
	if svc.before.status.Activity != service.Unknown {
		return &Doubt{Certificate: svc.certificate, Reason: svc.controller.Name() + " is not running; it will load the new certificate when it starts"}
	}
	reason := "nothing listens at " + svc.address
	if len(svc.reload.Command) > 0 {
		reason += ", so " + svc.reload.Command[0] + " was not run"
	}
	return &Doubt{Certificate: svc.certificate, Reason: reason, Remedy: findMember(hs.members, svc.profile.Name).item.Advice}
}

// unverifiedRestartBlocked is the doubt about a service that may not be restarted.
func unverifiedRestartBlocked(svc *managedService, cause error) *Doubt {
	reason := fmt.Sprintf("%s goes on with the certificate that it has, and loads the new one at its next start: %v", svc.controller.Name(), cause)
	return &Doubt{Certificate: svc.certificate, Reason: reason, Remedy: errhint.Of(cause)}
}

// errStillStarting ends the wait for a service that had not run.
var errStillStarting = fmt.Errorf("after %s it is still starting", settleTimeout)

// unverifiedStartFailed is the doubt about a service that runs with neither the old nor the new certificate.
func unverifiedStartFailed(ctx context.Context, svc *managedService, err error) *Doubt {
	if errors.Is(context.Cause(ctx), errStillStarting) {
		err = errStillStarting
	}
	reason := fmt.Sprintf("%s did not run, and did not start with the new certificate: %v", svc.controller.Name(), err)
	return &Doubt{Certificate: svc.certificate, Reason: reason, Remedy: errhint.Of(err)}
}

// unverifiedNotServed is the doubt about a service that gives a wrong answer, as it did before.
func unverifiedNotServed(hs *hostState, svc *managedService, err error) *Doubt {
	unverified := &Doubt{Certificate: svc.certificate, Reason: fmt.Sprintf("cannot ask %s which certificate it serves: %v", svc.address, err)}
	if errors.As(err, new(*probe.WrongLeafError)) {
		unverified.Reason = fmt.Sprintf("%s serves another certificate, as it did before", svc.address)
	}
	if unverified.Remedy = hs.general.item.Advice; unverified.Remedy != "" {
		unverified.Reason += "; if it listens elsewhere, set probe in [certificate.service]"
		return unverified
	}
	files := hs.config.Set.Folder
	if !hs.general.item.Files.Alone {
		files = fmt.Sprintf("%[1]s.crt and %[1]s.key", files+"/"+svc.certificate)
	}
	unverified.Remedy = fmt.Sprintf("have its configuration name %s, then reload it; probe in [certificate.service] says where it is asked", files)
	return unverified
}

// unverifiedNoProbe is the doubt about the first certificate of a program that cannot be asked.
func unverifiedNoProbe(item Item) Doubt {
	return Doubt{Certificate: item.Name, Reason: "nobody can ask the program which certificate it uses", Remedy: item.Advice}
}

// ownerHint is for a key whose owner was guessed.
const ownerHint = `the key belongs to root: if the program reads it as another user, set owner = "USER" in [certificate.files]`

// logUnverified completes a doubt and logs it.
func logUnverified(hs *hostState, unverified Doubt) Doubt {
	if hs.general != nil && hs.general.owner.guessed {
		unverified.Remedy = strings.TrimPrefix(unverified.Remedy+"\n"+ownerHint, "\n")
	}
	hs.config.Log.Warn("certificate is installed, not proven", "certificate", unverified.Certificate, "reason", unverified.Reason, "hint", unverified.Remedy)
	return unverified
}

// addOwnerHint adds to the error of a service that the owner of its key was guessed.
func addOwnerHint(hs *hostState, err error) error {
	if hs.general == nil || !hs.general.owner.guessed {
		return err
	}
	return &errhint.Error{Err: err, Hint: strings.TrimPrefix(errhint.Of(err)+"; "+ownerHint, "; ")}
}

// addTimeoutHint adds a remedy to the error of a service that took too long.
func addTimeoutHint(set Set, svc *managedService, err error) error {
	const table = " in [certificate.service]"
	hint := "have its configuration name the files in " + set.Folder
	_, isUnit := svc.controller.(*service.Unit)
	switch outcome := probe.AnswerOf(err); {
	case outcome == probe.Refused || errors.Is(err, service.ErrNotRunning):
		return err
	case len(svc.reload.Command) > 0:
		hint = "if it needs longer, have " + svc.reload.Command[0] + " end only when the program serves the new certificate"
	case outcome == probe.Silent:
		hint = "set probe" + table + " to where it listens"
	case svc.action == ActReload:
		hint = `if a reload does not have it load certificates, set action = "restart"` + table
	case svc.action == ActNone:
		hint = "say how it is told to load certificates: unit, reload or signal" + table
	case isUnit:
		hint = "if it needs longer, raise TimeoutStartSec= of " + svc.controller.Name()
	}
	return &errhint.Error{Err: err, Hint: hint}
}

// addLikelyCauses adds to the error of a service how the new files differ from those that worked.
func addLikelyCauses(hs *hostState, next snapshot, svc *managedService, err error) error {
	var causes, hints []string
	for _, old := range hs.liveFiles(hs.verified) {
		if replacement, ok := fileset.Find(next.files, old.Name); ok && replacement.UID != old.UID && bytes.Contains(old.Content, []byte("PRIVATE KEY-----")) {
			user := hs.config.accounts().ByUID(old.UID, old.GID).Name
			causes = append(causes, fmt.Sprintf("%s belonged to user %s before", old.Name, user))
			hints = append(hints, fmt.Sprintf("set owner = %q in [certificate.files]", user))
			break
		}
	}
	if hasKeyAlgorithm(svc.before.leaf, x509.RSA) && hasKeyAlgorithm(next.leaf(svc.certificate), x509.ECDSA) {
		causes = append(causes, "the certificate before had an RSA key, this one has an elliptic key (ECDSA)")
		hints = append(hints, "allow ciphers for ECDSA in the program's configuration")
	}
	if len(causes) == 0 || !next.managed {
		return err
	}
	return errhint.Errorf(strings.Join(hints, "; "), "%w (%s)", err, strings.Join(causes, "; "))
}

func hasKeyAlgorithm(leaf *x509.Certificate, algorithm x509.PublicKeyAlgorithm) bool {
	return leaf != nil && leaf.PublicKeyAlgorithm == algorithm
}
