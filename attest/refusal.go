// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"fmt"
	"maps"
	"slices"
)

// Rule names the check that rejected a request. Rules are part of the API: the same name appears in
// the HTTP response, the log, the audit entry and the metrics.
type Rule string

// The rules. Until the server has verified the signature of a quote, it only returns the rules from
// RuleSize through RuleInternal.
const (
	RuleSize      Rule = "size"      // a field or the body exceeds its size limit
	RuleSyntax    Rule = "syntax"    // the message is malformed or has another version
	RuleRole      Rule = "role"      // the role does not exist, or the host may not use it
	RuleChallenge Rule = "challenge" // the challenge was not issued by this process and mount
	// RuleFreshness means that the challenge has expired or was already used, or that the nonce,
	// keys or event log differ from those that were quoted.
	RuleFreshness     Rule = "freshness"
	RuleSignature     Rule = "signature"      // the quote is not signed by the AK
	RuleEKCertificate Rule = "ek-certificate" // the EK certificate is invalid or not trusted by the role
	RuleEKWeak        Rule = "ek-weak"        // the EK's size, exponent or curve is weak or unsupported
	RuleAKShape       Rule = "ak-shape"       // the AK does not match [AKTemplate] exactly
	RuleInternal      Rule = "internal"       // the server had an internal error

	RuleAudience     Rule = "audience"      // the quote is bound to another server, namespace or mount
	RuleQuoteType    Rule = "quote-type"    // the signed data is not a TPM-generated quote
	RuleAKHierarchy  Rule = "ak-hierarchy"  // the AK is not a primary key of the endorsement hierarchy
	RuleEKAK         Rule = "ek-ak"         // the AK and the EK are not in the same TPM
	RulePCRSelection Rule = "pcr-selection" // the quote does not cover the role's PCR selection
	RuleBootPolicy   Rule = "boot-policy"   // the boot state is not accepted for this host
	RuleHostUnknown  Rule = "host-unknown"  // no host record lists this TPM
	RuleState        Rule = "state"         // the role, config or records changed during the login
	RuleTPMTaken     Rule = "tpm-taken"     // the TPM conflicts with a host record, or its AK is pinned to another TPM

	RulePending        Rule = "pending"          // the host is waiting for an operator's approval
	RuleHostDisabled   Rule = "host-disabled"    // the host is disabled or quarantined, or its TPM is blocked
	RuleTicket         Rule = "ticket"           // the ticket is unknown, expired, used, or for another TPM or role
	RuleNameTaken      Rule = "name-taken"       // the host named in the ticket or approval already exists
	RuleKey            Rule = "key"              // a key is not proven to reside in the TPM as claimed
	RuleClone          Rule = "clone"            // the TPM's counters went backward, which suggests a clone
	RulePCRDigest      Rule = "pcr-digest"       // the PCR values do not hash to the quoted digest
	RuleEventLog       Rule = "event-log"        // the event log does not replay to the PCR values
	RuleEventLogNeeded Rule = "event-log-needed" // the next login must include PCR values and the event log
	RuleUnattested     Rule = "unattested"       // Keylime does not attest the host, which is restricted to another role
	RuleLoginKey       Rule = "login-key"        // the host's login key has not signed the quote
)

// knownRules contains every rule, so that a client can distinguish a refusal from other error text.
var knownRules = map[Rule]bool{
	RuleSize: true, RuleSyntax: true, RuleRole: true, RuleChallenge: true, RuleFreshness: true,
	RuleSignature: true, RuleEKCertificate: true, RuleEKWeak: true, RuleAKShape: true, RuleInternal: true,
	RuleAudience: true, RuleQuoteType: true, RuleAKHierarchy: true, RuleEKAK: true,
	RulePCRSelection: true, RuleBootPolicy: true, RuleHostUnknown: true, RuleState: true, RuleTPMTaken: true,
	RulePending: true, RuleHostDisabled: true, RuleTicket: true, RuleNameTaken: true, RuleKey: true, RuleClone: true,
	RulePCRDigest: true, RuleEventLog: true, RuleEventLogNeeded: true, RuleUnattested: true, RuleLoginKey: true,
}

// Known reports whether this protocol version defines r.
func (r Rule) Known() bool { return knownRules[r] }

// Rules returns all rules of this protocol version, in sorted order.
func Rules() []Rule { return slices.Sorted(maps.Keys(knownRules)) }

// NeedsNewChallenge reports whether a login that was rejected with r may succeed with a fresh
// challenge. Within one login attempt, a client retries at most once for each such rule. All other
// refusals persist until an operator intervenes.
func (r Rule) NeedsNewChallenge() bool {
	return r == RuleChallenge || r == RuleFreshness || r == RuleState || r == RuleEventLogNeeded
}

// Status returns the HTTP status code for the rule: 400 for a malformed or oversized message, 500
// for an internal error, and 403 otherwise.
func (r Rule) Status() int {
	switch r {
	case RuleSize, RuleSyntax:
		return 400
	case RuleInternal:
		return 500
	default:
		return 403
	}
}

// RefusalPrefix starts the error text of every refusal. The text that a host receives consists only
// of this prefix, the rule and perhaps [BannedSuffix], so it never echoes client input.
const RefusalPrefix = "omen: refused: "

// BannedSuffix follows [RuleHostDisabled] in the text of a refusal if the TPM is banned, as after the removal
// of its host. Unlike a quarantined host, such a host has no settings any more.
const BannedSuffix = " (banned)"

// Refusal is the error that a failed check returns.
type Refusal struct {
	Rule Rule
	// Detail is written to the operator's log only. It is never sent to the host.
	Detail string
	// IsBanned adds [BannedSuffix] to the message for the host.
	IsBanned bool
}

// Refuse returns a Refusal for rule. It formats the Detail with [fmt.Sprintf].
func Refuse(rule Rule, format string, args ...any) *Refusal {
	return &Refusal{Rule: rule, Detail: fmt.Sprintf(format, args...)}
}

// Error returns the message for the operator, which contains the rule and the detail.
func (r *Refusal) Error() string {
	if r.Detail == "" {
		return RefusalPrefix + string(r.Rule)
	}
	return RefusalPrefix + string(r.Rule) + ": " + r.Detail
}

// Public returns the message for the host, which omits the detail.
func (r *Refusal) Public() string {
	if r.IsBanned {
		return RefusalPrefix + string(r.Rule) + BannedSuffix
	}
	return RefusalPrefix + string(r.Rule)
}
