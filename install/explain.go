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

// notRunning is the doubt about a service that was left stopped. A service without a unit may run,
// and only not be configured for the files yet.
func notRunning(f *found, p *program) *Doubt {
	if p.before.status.Activity != service.Unknown {
		return &Doubt{Certificate: p.certificate, Reason: p.controller.Name() + " is not running; it will load the new certificate when it starts"}
	}
	reason := "nothing listens at " + p.address
	if len(p.how.Command) > 0 {
		reason += ", so " + p.how.Command[0] + " was not run"
	}
	return &Doubt{Certificate: p.certificate, Reason: reason, Remedy: memberOf(f.members, p.profile.Name).item.Advice}
}

// keepsRunning is the doubt about a service that may not be restarted.
func keepsRunning(p *program, why error) *Doubt {
	reason := fmt.Sprintf("%s goes on with the certificate that it has, and loads the new one at its next start: %v", p.controller.Name(), why)
	return &Doubt{Certificate: p.certificate, Reason: reason, Remedy: errhint.Of(why)}
}

// errStarting ends the wait for a service that had not run.
var errStarting = fmt.Errorf("after %s it is still starting", settling)

// notStarted is the doubt about a service that runs with neither the old nor the new certificate.
func notStarted(ctx context.Context, p *program, err error) *Doubt {
	if errors.Is(context.Cause(ctx), errStarting) {
		err = errStarting
	}
	reason := fmt.Sprintf("%s did not run, and did not start with the new certificate: %v", p.controller.Name(), err)
	return &Doubt{Certificate: p.certificate, Reason: reason, Remedy: errhint.Of(err)}
}

// notServed is the doubt about a service that gives a wrong answer, as it did before.
func notServed(f *found, p *program, err error) *Doubt {
	d := &Doubt{Certificate: p.certificate, Reason: fmt.Sprintf("cannot ask %s which certificate it serves: %v", p.address, err)}
	if errors.As(err, new(*probe.WrongLeafError)) {
		d.Reason = fmt.Sprintf("%s serves another certificate, as it did before", p.address)
	}
	if d.Remedy = f.general.item.Advice; d.Remedy != "" {
		d.Reason += "; if it listens elsewhere, set probe in [certificate.service]"
		return d
	}
	files := f.site.Set.Folder
	if !f.general.item.Files.Alone {
		files = fmt.Sprintf("%[1]s.crt and %[1]s.key", files+"/"+p.certificate)
	}
	d.Remedy = fmt.Sprintf("have its configuration name %s, then reload it; probe in [certificate.service] says where it is asked", files)
	return d
}

// noProbe is the doubt about the first certificate of a program that cannot be asked.
func noProbe(item Item) Doubt {
	return Doubt{Certificate: item.Name, Reason: "nobody can ask the program which certificate it uses", Remedy: item.Advice}
}

// ownerHint is for a key whose owner was guessed.
const ownerHint = `the key belongs to root: if the program reads it as another user, set owner = "USER" in [certificate.files]`

// reportDoubt completes a doubt and logs it.
func reportDoubt(f *found, d Doubt) Doubt {
	if f.general != nil && f.general.owner.guessed {
		d.Remedy = strings.TrimPrefix(d.Remedy+"\n"+ownerHint, "\n")
	}
	f.site.Log.Warn("certificate is installed, not proven", "certificate", d.Certificate, "reason", d.Reason, "hint", d.Remedy)
	return d
}

// explainOwner adds to the error of a service that the owner of its key was guessed.
func explainOwner(f *found, err error) error {
	if f.general == nil || !f.general.owner.guessed {
		return err
	}
	return &errhint.Error{Err: err, Hint: strings.TrimPrefix(errhint.Of(err)+"; "+ownerHint, "; ")}
}

// explainSlow adds a remedy to the error of a service that took too long.
func explainSlow(set Set, p *program, err error) error {
	const table = " in [certificate.service]"
	hint := "have its configuration name the files in " + set.Folder
	_, isUnit := p.controller.(*service.Unit)
	switch answer := probe.AnswerOf(err); {
	case answer == probe.Refused || errors.Is(err, service.ErrNotRunning):
		return err
	case len(p.how.Command) > 0:
		hint = "if it needs longer, have " + p.how.Command[0] + " end only when the program serves the new certificate"
	case answer == probe.Silent:
		hint = "set probe" + table + " to where it listens"
	case p.action == ActReload:
		hint = `if a reload does not have it load certificates, set action = "restart"` + table
	case p.action == ActNone:
		hint = "say how it is told to load certificates: unit, reload or signal" + table
	case isUnit:
		hint = "if it needs longer, raise TimeoutStartSec= of " + p.controller.Name()
	}
	return &errhint.Error{Err: err, Hint: hint}
}

// explainUnusable adds to the error of a service how the new files differ from those that worked.
func explainUnusable(f *found, next snapshot, p *program, err error) error {
	var causes, remedies []string
	for _, old := range f.layout(f.proven) {
		if now, there := fileset.Find(next.files, old.Name); there && now.UID != old.UID && bytes.Contains(old.Content, []byte("PRIVATE KEY-----")) {
			user := f.site.accounts().ByUID(old.UID, old.GID).Name
			causes = append(causes, fmt.Sprintf("%s belonged to user %s before", old.Name, user))
			remedies = append(remedies, fmt.Sprintf("set owner = %q in [certificate.files]", user))
			break
		}
	}
	if hasKey(p.before.leaf, x509.RSA) && hasKey(next.leaf(p.certificate), x509.ECDSA) {
		causes = append(causes, "the certificate before had an RSA key, this one has an elliptic key (ECDSA)")
		remedies = append(remedies, "allow ciphers for ECDSA in the program's configuration")
	}
	if len(causes) == 0 || !next.ours {
		return err
	}
	return errhint.Errorf(strings.Join(remedies, "; "), "%w (%s)", err, strings.Join(causes, "; "))
}

func hasKey(leaf *x509.Certificate, algorithm x509.PublicKeyAlgorithm) bool {
	return leaf != nil && leaf.PublicKeyAlgorithm == algorithm
}
