// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/helper/tokenutil"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
)

// role defines what a login must prove and which token it gets.
type role struct {
	tokenutil.TokenParams

	PCRBank        string `json:"pcr_bank"`
	PCRs           []int  `json:"pcrs"`
	HostPolicy     bool   `json:"host_policy"`
	AlwaysActivate bool   `json:"always_activate"`

	WayIn           enrolmentMethod  `json:"way_in"`
	EKClasses       []attest.EKClass `json:"ek_classes"`
	EKKeyTypes      []ekKeyType      `json:"ek_key_types,omitempty"` // empty to accept all types
	RequireResident bool             `json:"require_resident"`
	RenewAfter      time.Duration    `json:"renew_after"`

	Baselines []string                             `json:"baselines"`
	Checks    map[bootpolicy.Check]bootpolicy.Mode `json:"checks"`

	// EarlierPCRs holds the role's earlier selections that PCRs still includes. Hosts may be pinned to them.
	EarlierPCRs [][]int `json:"earlier_pcrs,omitempty"`

	Changed time.Time `json:"changed,omitzero"`

	// storedHash is the SHA-256 of the stored record. It changes whenever the role does.
	storedHash [sha256.Size]byte
}

func (r *role) setStoredHash(sum [sha256.Size]byte) { r.storedHash = sum }

// enrolmentMethod determines how an unlisted TPM can become a host. The API calls it way_in. A role
// has exactly one method, and a role without a valid method rejects all logins.
type enrolmentMethod string

const (
	methodAllowList enrolmentMethod = "allow-list" // an operator creates the host record in advance
	methodTicket    enrolmentMethod = "ticket"     // the host presents a one-time ticket
	methodPending   enrolmentMethod = "pending"    // the host waits until an operator approves it
)

func (m enrolmentMethod) isValid() bool {
	return m == methodAllowList || m == methodTicket || m == methodPending
}

// bootCheckFields maps each boot check to the role field that sets its mode.
var bootCheckFields = map[bootpolicy.Check]string{
	bootpolicy.PCRValues:      "pcr_values",
	bootpolicy.SecureBoot:     "secure_boot",
	bootpolicy.SecureBootKeys: "secure_boot_keys",
	bootpolicy.BootComponents: "boot_components",
}

// Limits and defaults of a role. Token lifetimes are short, because a host uses a token for a
// single task and logs in again for the next task.
const (
	defaultTokenTTL   = 2 * time.Minute
	maxTokenTTL       = 15 * time.Minute
	maxRoleNameLength = 128

	maxRoleBaselines = 32
	maxRenewAfter    = 30 * 24 * time.Hour
)

func (r *role) selection() attest.Selection {
	return attest.Selection{Bank: r.PCRBank, PCRs: r.PCRs}
}

func (r *role) mode(check bootpolicy.Check) bootpolicy.Mode {
	if mode, ok := r.Checks[check]; ok {
		return mode
	}
	return bootpolicy.Off
}

func newRole() *role {
	r := &role{
		PCRBank: "sha256", HostPolicy: true, Baselines: []string{}, Checks: map[bootpolicy.Check]bootpolicy.Mode{},
		EKClasses: []attest.EKClass{attest.ClassHardware, attest.ClassFirmware},
	}
	r.TokenTTL = defaultTokenTTL
	return r
}

// applyFields copies the fields that are set in d into r, and validates the result.
func (r *role) applyFields(req *logical.Request, d *framework.FieldData) error {
	if v, ok := d.GetOk("pcr_bank"); ok {
		r.PCRBank = v.(string)
	}
	if v, ok := d.GetOk("pcrs"); ok {
		r.PCRs = slices.Sorted(slices.Values(v.([]int)))
	}
	if v, ok := d.GetOk("host_policy"); ok {
		r.HostPolicy = v.(bool)
	}
	if v, ok := d.GetOk("always_activate"); ok {
		r.AlwaysActivate = v.(bool)
	}
	if v, ok := d.GetOk("require_resident"); ok {
		r.RequireResident = v.(bool)
	}
	if v, ok := d.GetOk("renew_after"); ok {
		after, valid := boundedSeconds(v.(int), maxRenewAfter)
		if !valid {
			return fmt.Errorf("renew_after must be between 0 and %s", maxRenewAfter)
		}
		r.RenewAfter = after
	}
	r.applyTrustFields(d)
	r.applyBootFields(d)
	if err := r.validate(); err != nil {
		return err
	}
	if err := r.ParseTokenFields(req, d); err != nil {
		return err
	}
	return r.normalizeTokenParams()
}

func (r *role) applyTrustFields(d *framework.FieldData) {
	if v, ok := d.GetOk("way_in"); ok {
		r.WayIn = enrolmentMethod(v.(string))
	}
	if v, ok := d.GetOk("ek_classes"); ok {
		r.EKClasses = []attest.EKClass{}
		for _, class := range v.([]string) {
			r.EKClasses = append(r.EKClasses, attest.EKClass(class))
		}
	}
	if v, ok := d.GetOk("ek_key_types"); ok {
		r.EKKeyTypes = nil
		for _, keyType := range v.([]string) {
			r.EKKeyTypes = append(r.EKKeyTypes, ekKeyType(keyType))
		}
	}
}

func (r *role) applyBootFields(d *framework.FieldData) {
	if v, ok := d.GetOk("baselines"); ok {
		r.Baselines = lowerCaseNames(v.([]string))
	}
	for check, name := range bootCheckFields {
		if v, ok := d.GetOk(name); ok {
			r.Checks[check] = bootpolicy.Mode(v.(string))
		}
	}
}

func (r *role) validate() error {
	if err := r.selection().Check(); err != nil {
		return errors.New("pcr_bank must be sha256 or sha384, and pcrs one or more of 0 to 23 without duplicates")
	}
	if !r.WayIn.isValid() {
		return errors.New("way_in must be allow-list, ticket or pending")
	}
	for _, class := range r.EKClasses {
		if !class.Known() {
			return errors.New("ek_classes may contain only hardware, firmware, virtual and uncertified")
		}
	}
	for _, keyType := range r.EKKeyTypes {
		if !slices.Contains(ekKeyTypes, keyType) {
			return errors.New("ek_key_types may contain only rsa2048, p256 and p384")
		}
	}
	return r.validateBootChecks()
}

// validateBootChecks rejects unknown check modes. It also rejects a role that lacks a baseline for
// a check that needs one, or that has baselines but no enabled check.
func (r *role) validateBootChecks() error {
	if len(r.Baselines) > maxRoleBaselines {
		return fmt.Errorf("too many baselines: at most %d", maxRoleBaselines)
	}
	anyEnabled := false
	for check, name := range bootCheckFields {
		mode, err := bootpolicy.ParseMode(string(r.mode(check)))
		switch {
		case err != nil:
			return fmt.Errorf("%s: %w", name, err)
		case mode == bootpolicy.Off:
			continue
		case check != bootpolicy.SecureBoot && len(r.Baselines) == 0:
			return fmt.Errorf("%s requires baselines", name)
		}
		anyEnabled = true
	}
	if len(r.Baselines) > 0 && !anyEnabled {
		return errors.New("baselines has no effect without a check: enable pcr_values, secure_boot_keys or boot_components")
	}
	return nil
}

// normalizeTokenParams defaults to a batch token with a TTL of defaultTokenTTL. It rejects settings
// that would give a long-lived, renewable or root token.
func (r *role) normalizeTokenParams() error {
	if r.TokenType != logical.TokenTypeService {
		r.TokenType = logical.TokenTypeBatch
	}
	if r.TokenTTL == 0 {
		r.TokenTTL = defaultTokenTTL
	}
	if r.TokenType == logical.TokenTypeBatch && r.TokenNumUses != 0 {
		return errors.New("token_num_uses requires token_type=service")
	}
	if r.TokenTTL > maxTokenTTL || r.TokenMaxTTL > maxTokenTTL || r.TokenExplicitMaxTTL > maxTokenTTL {
		return fmt.Errorf("token_ttl, token_max_ttl and token_explicit_max_ttl must be at most %s: hosts log in again instead of renewing", maxTokenTTL)
	}
	if r.TokenExplicitMaxTTL < 0 {
		return errors.New("token_explicit_max_ttl must not be negative")
	}
	if r.TokenPeriod != 0 {
		return errors.New("token_period is not supported: tokens cannot be renewed")
	}
	if slices.ContainsFunc(r.TokenPolicies, isRootPolicy) {
		return errors.New("token_policies must not contain root")
	}
	return nil
}

// isRootPolicy reports whether OpenBao would treat the name as the root policy. OpenBao ignores
// case and surrounding whitespace.
func isRootPolicy(policy string) bool { return strings.EqualFold(strings.TrimSpace(policy), "root") }

// boundedSeconds converts n seconds to a duration. It returns false if n is negative or the
// duration exceeds limit.
func boundedSeconds(n int, limit time.Duration) (time.Duration, bool) {
	if n < 0 || n > int(limit/time.Second) {
		return 0, false
	}
	return time.Duration(n) * time.Second, true
}
