// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// SecretPathsToCheck returns the paths below kv/ that [Compare] needs for h. The caller must check
// them and store the results in [Observed.SecretStates].
func (o *Observed) SecretPathsToCheck(h *fleet.Host) (paths []string) {
	_, isRenamed := o.Hosts[h.PreviousName]
	for _, name := range h.Secrets {
		if isRenamed {
			paths = append(paths, fleet.HostSecretPath(h.PreviousName, name))
		}
		if ReportedSecret(o.Hosts[h.Name].LastReport(), name).State != report.SecretPresent {
			paths = append(paths, fleet.HostSecretPath(h.Name, name), fleet.SharedSecretPath(name))
		}
	}
	return paths
}

// ReportedSecret returns the entry for the named secret in r. The entry is zero if r is nil or the host is
// not configured to fetch that secret.
func ReportedSecret(r *report.Report, name string) report.Secret {
	if r != nil {
		if i := slices.IndexFunc(r.Secrets, func(s report.Secret) bool { return s.Name == name }); i >= 0 {
			return r.Secrets[i]
		}
	}
	return report.Secret{}
}

// DeletedSecret returns the path at which the latest version of a host's secret was deleted, or "". The
// hint leaves the choice of a version to the operator, because a deleted value may be wrong or leaked.
func DeletedSecret(states map[string]openbao.SecretState, host, name string) (path, hint string) {
	for _, candidate := range []string{fleet.HostSecretPath(host, name), fleet.SharedSecretPath(name)} {
		if states[candidate].IsDeleted {
			path = "kv/" + candidate
			return path, fmt.Sprintf(`list its versions with "%s". A version that was deleted by accident can be undeleted: see "Restore an earlier value" in /usr/share/doc/omen/docs/secrets.md`,
				termsafe.Command("bao", "kv", "metadata", "get", path))
		}
	}
	return "", ""
}

// OnlyCopyHint says how to store a secret again that a restore has lost.
func OnlyCopyHint(host string, secret report.Secret) string {
	path := fleet.HostSecretPath(host, secret.Name)
	if secret.OnlyCopyOf == report.SharedSecret {
		path = fleet.SharedSecretPath(secret.Name)
	}
	return fmt.Sprintf(`write the files of the host's /run/omen-agent/secrets/%s to kv/%s, and apply a fleet file that lists the secret. `+
		`See "Store a host's only copy again" in /usr/share/doc/omen/docs/secrets.md`, secret.Name, path)
}

// KVUpgradeHint states only the consequences, because other programs may depend on a kv/ of version 1.
const KVUpgradeHint = "an upgrade cannot be undone, and breaks the mount's other clients until they and their policies use kv/data/PATH instead of kv/PATH. " +
	`See "Store the secret" in /usr/share/doc/omen/docs/secrets.md`

// KVMissingHint is the hint for a missing kv/. A new mount would take the path from a mount that was moved.
const KVMissingHint = `hosts read their secrets only from a KV version 2 mount at that path. See "Store the secret" in /usr/share/doc/omen/docs/secrets.md`

// isKnownMissing reports whether a path below kv/ was checked and has no value.
func (o *Observed) isKnownMissing(path string) bool {
	state, known := o.SecretStates[path]
	return known && !state.HasValue
}

// checkSecrets rejects secrets unless kv/ is a KV version 2 mount. It also rejects a rename that
// would make a host lose a host-specific secret.
func (c *comparison) checkSecrets() {
	for _, h := range lists.Filter(c.fleet.Hosts, c.observed.Covers) {
		for _, name := range h.Secrets {
			from := fleet.HostSecretPath(h.PreviousName, name)
			to := fleet.HostSecretPath(h.Name, name)
			isRenamed := c.observed.nameOf(h) != h.Name
			switch {
			case c.observed.KV == openbao.KVMissing:
				c.Add(h.LineOf("secrets"), KVMissingHint, "%s has secrets, but there is no KV mount at kv/", h.Name)
				return
			case c.observed.KV == openbao.KVVersion1:
				c.Add(h.LineOf("secrets"), KVUpgradeHint, "%s has secrets, but the KV mount at kv/ has version 1 instead of 2", h.Name)
				return
			case isRenamed && c.observed.SecretStates[from].HasValue && c.observed.isKnownMissing(to):
				c.Add(h.LineOf("was"), termsafe.Command("bao", "kv", "get", "-format=json", "-field=data", "kv/"+from)+" | "+termsafe.Command("bao", "kv", "put", "kv/"+to, "-"),
					"%s would lose the secret %s. Copy it to the new host name first", h.Name, name)
			case isRenamed && c.observed.mayLoseSecret(h, name):
				c.Add(h.LineOf("was"), "log in with a token that may read kv/subkeys/hosts/*, which reveals no values",
					"cannot tell whether %s would lose the secret %s when it is renamed", h.Name, name)
			}
		}
	}
}

// mayLoseSecret reports whether renaming h could make it lose a host-specific secret. That is the
// case unless omen can confirm that the old path has no value or that the new path has one. It may
// lack the permission to check. A host deletes its copy of a secret that has no value in OpenBao.
func (o *Observed) mayLoseSecret(h *fleet.Host, secret string) bool {
	return !o.isKnownMissing(fleet.HostSecretPath(h.PreviousName, secret)) && !o.SecretStates[fleet.HostSecretPath(h.Name, secret)].HasValue
}

// compareSecrets records a drift for each secret that has no value, or that the host has not
// fetched or cannot use. r may be nil.
func (dc *driftCollector) compareSecrets(r *report.Report) {
	dc.addOnlyCopies(r)
	for _, name := range dc.host.Secrets {
		hostPath := fleet.HostSecretPath(dc.host.Name, name)
		lacksValue := dc.observed.isKnownMissing(hostPath) && dc.observed.isKnownMissing(fleet.SharedSecretPath(name))
		reported := ReportedSecret(r, name)
		if code := condition.OfSecret(reported, lacksValue); code != "" && code != condition.SecretOnlyOnHost {
			dc.addSecretDrift(name, code, observed.State(reported.Observed)).Condition = condition.ID{Code: code, Name: name}
		}
	}
}

// addOnlyCopies records a drift for each secret that a restore has lost, whether or not the file lists it. If the
// plan removes that secret, it warns instead.
func (dc *driftCollector) addOnlyCopies(r *report.Report) {
	if r == nil {
		return
	}
	for _, secret := range r.Secrets {
		if secret.OnlyCopyOf == "" {
			continue
		}
		removal := program.Extra{Kind: program.SecretPrefix, Name: secret.Name, Negated: true}
		if slices.Contains(dc.negatedArgs, removal.String()) {
			dc.warnf("%s has the only copy of the secret %s, which this plan deletes. To keep it, %s", dc.host.Name, secret.Name, OnlyCopyHint(dc.host.Name, secret))
			continue
		}
		drift := dc.addProblem(OnlyCopyHint(dc.host.Name, secret), "the host has the only copy of the secret %s, which a restore has lost", secret.Name)
		drift.Condition = condition.ID{Code: condition.SecretOnlyOnHost, Name: secret.Name}
		dc.needCommand()
	}
}

func (dc *driftCollector) addSecretDrift(name string, code condition.Code, state observed.State) *Drift {
	switch code {
	case condition.SecretWithoutValue:
		if path, hint := DeletedSecret(dc.observed.SecretStates, dc.host.Name, name); path != "" {
			return dc.addProblem(hint, "the secret %s has no value, because the latest version of %s was deleted", name, path)
		}
		source := "the host reads it from kv/" + fleet.HostSecretPath(dc.host.Name, name) + ", or else from kv/" + fleet.SharedSecretPath(name)
		return dc.addProblem(source+`. See "Store the secret" in /usr/share/doc/omen/docs/secrets.md`, "the secret %s has no value yet", name)
	case condition.SecretUnusable:
		return dc.addProblem(statusHint, "the host cannot use the secret %s", name)
	case condition.SecretServiceFault:
		return dc.addProblem(statusHint, "the secret %s is %s", name, state.Label())
	default:
		return dc.addProblem(`the host fetches it within ten minutes. To fetch it now, run "omen-agent secrets" on the host`, "the host has not fetched the secret %s", name)
	}
}
