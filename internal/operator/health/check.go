// SPDX-License-Identifier: Apache-2.0

package health

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
)

// Commands that several findings recommend.
const (
	initCommand   = "omen init"
	applyCommand  = "omen apply"
	renewCommand  = "omen-agent renew"
	reportCommand = "omen-agent report"
	statusCommand = "omen-agent status"
	fetchCommand  = "omen-agent secrets"
)

// Options holds the inputs of a health check that do not come from OpenBao.
type Options struct {
	Now     time.Time
	File    *fleet.Fleet       // fleet file; nil if there is none
	Machine autounseal.Machine // local machine, used to check its auto-unseal setup
}

// Check checks OpenBao and all hosts. It returns an error if OpenBao does not respond, or if the
// token may not list the hosts and their PKI roles.
func Check(bao *openbao.Client, o Options) (*Report, error) {
	c := &checker{bao: bao, Options: o}
	if errors.Is(bao.Err(), openbao.ErrNoAuthMethod) {
		c.addGlobalFinding(Problem, StepLogin, nil, "The auth method of type tpm is not mounted, or this token cannot see it.").
			withHint("Check BAO_NAMESPACE and the token. If the mount was deleted, create it again, with --virtual-roots if you have virtual machines.").withCommand(initCommand)
		return newReport(nil, c.findings), nil
	}
	child := bao.Child()
	hosts := snapshot.Hosts(child, snapshot.HostQuery{})
	if openbao.IsPluginNotLoaded(child.Err()) {
		c.checkNodes() // check nodes first: they may explain the error
		c.addGlobalFinding(Problem, StepLogin, nil, "The plugin of %s is not loaded, so no host can log in.", bao.AuthPath).
			withHint("Check OpenBao's log for the cause. Run this command on a node that has the plugin's package.").withCommand(initCommand)
		return newReport(nil, c.findings), bao.Err()
	}
	bao.Fail(child.Err())
	snapshot.LoadCertificates(bao, hosts)
	c.checkAll(hosts)
	c.checkMissingHosts()
	r := newReport(hostNames(c.hosts), c.findings)
	r.Boot = c.bootCoverage()
	return r, bao.Err()
}

// CheckHosts is like [Check], but checks only the given hosts. The caller must have called
// [admin.LoadCertificates] on them.
func CheckHosts(bao *openbao.Client, hosts []*snapshot.Host, o Options) *Report {
	c := &checker{bao: bao, Options: o}
	c.checkAll(hosts)
	return newReport(hostNames(c.hosts), c.findings)
}

// checker holds the state that one health check has read, and the findings so far.
type checker struct {
	Options
	bao      *openbao.Client
	findings []*Finding

	current         openbao.Fleet // current join document; Digest is empty if there is none
	hosts           []*host
	documents       []*document
	loginRoles      map[string]openbao.LoginRole
	policies        map[string]string // policy text keyed by host name; nil if it could not be read
	rootChecks      map[string]fleet.RootCheck
	knownRoots      func() []string // fingerprints of the roots in all stored join documents
	restoreEvidence []*host         // hosts whose reports suggest a restore from a snapshot
}

// host is a host record together with the join document that the host uses.
type host struct {
	*snapshot.Host
	joinDoc *joindoc.Document // nil unless the host reports a document that OpenBao stores
	policy  openbao.Rules     // all policy rules that apply to the host's token
}

// canRenew reports whether the host has logged in before and is not blocked.
func (h *host) canRenew() bool { return h.HasLoggedIn() && !h.IsBlocked() }

// document is a join document together with the hosts that use it.
type document struct {
	*joindoc.Document
	hosts []*host
}

func hostNames(hosts []*host) (names []string) {
	for _, h := range hosts {
		names = append(names, h.Name)
	}
	return names
}

func (c *checker) checkAll(hosts []*snapshot.Host) {
	c.readDocuments(hosts)
	c.checkListeners()
	c.checkLogins()
	c.checkIssuers()
	c.checkNodes()
	c.readPolicies()
	c.checkIdentities()
	for _, h := range c.hosts {
		c.checkHost(h)
	}
	c.checkSecrets()
	c.checkKeylime(hosts)
	c.noteRestore()
	// Rejected logins and alarms are symptoms, so they are listed after the findings that name
	// their causes.
	for _, h := range c.hosts {
		if !h.IsBlocked() {
			c.checkRefusal(h)
			c.checkAlarms(h)
		}
	}
}

// readDocuments groups the hosts by the join document that they use. Hosts whose document is
// unknown are assumed to use the current one.
func (c *checker) readDocuments(hosts []*snapshot.Host) {
	for _, h := range hosts {
		c.hosts = append(c.hosts, &host{Host: h})
	}
	if !c.tryRead(StepConnect, c.hosts, "the join document", func(bao *openbao.Client) { c.current = bao.Fleet() }) {
		return
	}
	byDigest := map[string]*document{}
	if c.current.Digest != "" {
		byDigest[c.current.Digest] = &document{Document: &c.current.Document}
		c.documents = append(c.documents, byDigest[c.current.Digest])
	}
	for _, h := range c.hosts {
		used := byDigest[c.current.Digest]
		if h.Report != nil && h.Report.Document != "" {
			if reported := c.loadDocument(byDigest, h.Report.Document); reported != nil {
				used = reported
				h.joinDoc = reported.Document
			}
		}
		if used != nil {
			used.hosts = append(used.hosts, h)
		}
	}
	if c.current.Digest == "" {
		c.addGlobalFinding(NotChecked, StepConnect, c.hosts, "OpenBao has no current join document, so the fleet's addresses and CAs are not known.").withCommand(initCommand)
	}
}

// loadDocument reads a join document through the cache. It returns nil if OpenBao does not store
// the document.
func (c *checker) loadDocument(cache map[string]*document, digest string) *document {
	if d, ok := cache[digest]; ok {
		return d
	}
	cache[digest] = nil
	if stored := c.bao.Document(digest); stored != nil {
		cache[digest] = &document{Document: stored}
		c.documents = append(c.documents, cache[digest])
	}
	return cache[digest]
}

// tryRead calls read and reports whether it succeeded. If OpenBao rejects a request, tryRead adds a
// finding that subject was not checked. If OpenBao does not respond, the whole check fails.
func (c *checker) tryRead(step Step, hosts []*host, subject string, read func(*openbao.Client)) bool {
	bao := c.bao.Child()
	read(bao)
	err := bao.Err()
	switch {
	case err == nil:
		return true
	case openbao.IsUnreachable(err):
		c.bao.Fail(err)
	case openbao.IsDenied(err):
		c.addGlobalFinding(NotChecked, step, hosts, "This token may not read %s: %v.", subject, err).
			withHint("Use a token with the policy omen-status. This command prints the policy.").withCommand("omen init --policies")
	default:
		c.addGlobalFinding(NotChecked, step, hosts, "Cannot read %s: %v.", subject, err).withHint(capitalize(errhint.Of(err)))
	}
	return false
}

// addGlobalFinding adds a finding about OpenBao that affects the given hosts. Hosts with different join
// documents can cause the same finding, so equal findings are merged.
func (c *checker) addGlobalFinding(level Level, step Step, affected []*host, format string, args ...any) *Finding {
	message := fmt.Sprintf(format, args...)
	idx := slices.IndexFunc(c.findings, func(f *Finding) bool { return f.Host == "" && f.Level == level && f.Message == message })
	if idx < 0 {
		idx = len(c.findings)
		c.findings = append(c.findings, &Finding{Level: level, Step: step, Message: message})
	}
	f := c.findings[idx]
	f.Affects = append(f.Affects, hostNames(affected)...)
	slices.Sort(f.Affects)
	f.Affects = slices.Compact(f.Affects)
	return f
}

// add adds a finding about one host.
func (c *checker) add(level Level, step Step, host, format string, args ...any) *Finding {
	f := &Finding{Level: level, Step: step, Host: host, Message: fmt.Sprintf(format, args...)}
	c.findings = append(c.findings, f)
	return f
}

// capitalize turns an error message or a hint into a sentence. It adds no period, because the text
// may end in a command. Text that begins with a path or an address keeps its case.
func capitalize(text string) string {
	first, _, _ := strings.Cut(text, " ")
	if first != "" && !strings.ContainsAny(first, "/_-") {
		text = strings.ToUpper(text[:1]) + text[1:]
	}
	return text
}
