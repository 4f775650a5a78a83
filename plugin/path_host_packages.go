// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/helper/locksutil"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

func (b *backend) pathHostPackages() *framework.Path {
	responses := okResponses(map[string]*framework.FieldSchema{
		"enabled":     {Type: framework.TypeBool, Description: "Whether the host's Keylime settings have programs."},
		"quarantined": {Type: framework.TypeBool, Description: "Whether the host is quarantined."},
		"digest":      {Type: framework.TypeString, Description: "SHA-256 of the stored list. Empty if there is none."},
		"answer":      {Type: framework.TypeMap, Description: "The last answer of the tenant's host: stage, assigned, detail, downloads (running or failing), list (the digest that it answers), additions, and the first 20 of refused and of paths, with refused_count and path_count."},
		"list":        {Type: framework.TypeString, Description: "The stored list, if text is set."},
		"outage":      {Type: framework.TypeString, Description: "Why the tenant's host can give no answer, if its last poll of Keylime has failed or is overdue."},
	})
	updateOp := newWriteOperation(b.writePackages, "Store the package list of a host.")
	updateOp.Responses = responses
	return &framework.Path{
		Pattern:      hostPrefix + framework.GenericNameRegex("name") + "/packages",
		DisplayAttrs: &framework.DisplayAttributes{OperationPrefix: operationPrefix, OperationSuffix: "host-packages"},
		Fields: map[string]*framework.FieldSchema{
			"name": {Type: framework.TypeString, Description: "Name of the host."},
			"list": {Type: framework.TypeString, Description: "In a write, the host's package list, with at most 5000 lines and 256 KiB."},
			"text": {Type: framework.TypeBool, Query: true, Description: "In a read, also return the stored list."},
		},
		Operations: map[logical.Operation]framework.OperationHandler{
			logical.ReadOperation: &framework.PathOperation{
				Callback: b.readPackages, Summary: "Read the answer to the package list of a host.", Responses: responses, ForwardPerformanceStandby: true,
			},
			logical.UpdateOperation: updateOp,
		},
		HelpSynopsis:    hostPackagesSynopsis,
		HelpDescription: hostPackagesDescription,
	}
}

func (b *backend) readPackages(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	b.recordsMu.RLock()
	defer b.recordsMu.RUnlock()
	_, status, err := b.describePackages(ctx, req.Storage, name)
	if err != nil {
		return responseForWrite(err)
	}
	if !d.Get("text").(bool) || status.Digest == "" {
		return packagesResponse(status)
	}
	stored, err := load[packageListRecord](ctx, req.Storage, keylimePackagesPrefix+name)
	if err != nil {
		return nil, err
	}
	status.Digest = ""
	if stored != nil { // the host may have replaced its list since the Keylime record was read
		status.List = stored.Text
		status.Digest = packagelist.Digest(stored.Text)
	}
	return packagesResponse(status)
}

func (b *backend) writePackages(ctx context.Context, req *logical.Request, d *framework.FieldData) (*logical.Response, error) {
	name := d.Get("name").(string)
	text := d.Get("list").(string)
	if _, err := packagelist.Parse(text); err != nil {
		return responseForWrite(userError(err.Error()))
	}
	caller, err := b.callerTPMID(req)
	if err != nil && !errors.Is(err, errCallerNotActiveHost) { // the ACL alone decides on an operator's token
		return nil, err
	}
	// Take this lock before recordsMu, so that one host's waiting writes block no operator.
	lock := locksutil.LockForKey(b.listLocks, name)
	lock.Lock()
	defer lock.Unlock()
	b.recordsMu.RLock()
	defer b.recordsMu.RUnlock()
	h, status, err := b.describePackages(ctx, req.Storage, name)
	if err == nil {
		err = checkListWriter(h, caller)
	}
	if err != nil {
		return responseForWrite(err)
	}
	if !status.Enabled || status.Quarantined {
		return packagesResponse(status)
	}
	if err := b.storePackageList(ctx, req.Storage, name, text, status.Digest); err != nil {
		return responseForWrite(err)
	}
	if digest := packagelist.Digest(text); digest != status.Digest {
		status.Digest = digest
		b.waker.wake()
	}
	return packagesResponse(status)
}

// checkListWriter rejects the token of any other TPM. A policy names only the host, and a token outlives the
// replacement of its TPM.
func checkListWriter(h *host, caller attest.TPMID) error {
	switch {
	case caller != "" && caller != h.primaryTPMID():
		return userError("the token belongs to another host, or to a previous TPM")
	case h.State == hostDisabled:
		return userError("host is disabled")
	}
	return nil
}

// describePackages returns a host's record and the state of its list.
func (b *backend) describePackages(ctx context.Context, s logical.Storage, name string) (*host, *keylimestate.PackageStatus, error) {
	h, err := get[host](ctx, b.cachedReader(s), hostPrefix+name)
	if err != nil {
		return nil, nil, err
	}
	if h == nil {
		return nil, nil, userError("host does not exist")
	}
	record, err := get[keylimestate.Record](ctx, b.cachedReader(s), keylimeHostPrefix+name)
	if err != nil {
		return nil, nil, err
	}
	status := &keylimestate.PackageStatus{Quarantined: h.State == hostQuarantined}
	if record != nil && record.WantsPrograms() {
		status.Enabled = true
		status.Digest = record.ListDigest
		status.Answer = record.Programs
		status.Outage, err = b.describePollOutage(ctx, s)
	}
	return h, status, err
}

// describePollOutage returns "" unless the controller's last poll has failed, or is stale.
func (b *backend) describePollOutage(ctx context.Context, s logical.Storage) (string, error) {
	poll, err := load[keylimestate.Poll](ctx, s, keylimePollKey)
	if err != nil || poll == nil {
		return "", err
	}
	if b.wallClock().Sub(poll.At) > maxPollAge(poll) {
		return "omen-agent on " + poll.By + " has not polled Keylime since " + poll.At.UTC().Format(time.RFC3339), nil
	}
	return poll.Error, nil
}

func packagesResponse(status *keylimestate.PackageStatus) (*logical.Response, error) {
	text, err := json.Marshal(status)
	if err != nil {
		return nil, err
	}
	resp := new(logical.Response)
	return resp, json.Unmarshal(text, &resp.Data)
}

const (
	hostPackagesSynopsis    = "Store the package list of a host, or read the answer to it."
	hostPackagesDescription = `
On a host with attest_programs, omen-agent writes the names and versions of the host's packages
here. omen-agent on the tenant's host reads the list, builds the host's runtime policy from the
signed packages, and reports its answer to the path keylime. A host's policy must allow read and
update on its own path, and the policy of the tenant's host must allow read on all of them.

A host's token can write only that host's list. A write stores nothing if the list is unchanged,
if the host is quarantined, or if its Keylime settings lack programs. After 60 changes in a row, a
host gets HTTP 429 for more than one change in 30 seconds.

The list is deleted with the setting, the host or its TPM, and when a quarantined or disabled
host is enabled.
`
)
