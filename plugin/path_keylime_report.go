// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
)

const errNotController = userError("the token does not belong to an active host")

func (b *backend) writeKeylimeReport(ctx context.Context, req *logical.Request, _ *framework.FieldData) (*logical.Response, error) {
	report, err := decodeKeylimeReport(req.Data)
	if err != nil {
		return responseForWrite(err)
	}
	caller, err := b.callerTPMID(req)
	if errors.Is(err, errCallerNotActiveHost) {
		err = errNotController
	}
	if err != nil {
		return responseForWrite(err)
	}
	b.recordsMu.Lock()
	defer b.recordsMu.Unlock()
	var discovered int
	err = b.transact(ctx, req.Storage, func(s logical.Storage) (err error) {
		discovered, err = storeKeylimeReport(ctx, s, caller, report, b.wallClock())
		return err
	})
	if err == nil && report.Poll != nil && report.Poll.Error == "" {
		err = b.applyRequirements(ctx, req.Storage, caller, report.Poll)
	}
	if err != nil {
		return responseForWrite(err)
	}
	b.waker.register(req.Connection, report.Wake)
	return &logical.Response{Data: map[string]any{"discovered": discovered}}, nil
}

func decodeKeylimeReport(data map[string]any) (*keylimestate.Report, error) {
	if remainingSize(keylimestate.MaxReportSize, data) < 0 {
		return nil, userErrorf("report is longer than %d bytes", keylimestate.MaxReportSize)
	}
	text, err := keylimeReportText(data)
	if err != nil {
		return nil, err
	}
	report := new(keylimestate.Report)
	// Do not wrap the decoder's error, because it may echo the host's input.
	if err := jsonv2.Unmarshal(text, report, jsonv2.RejectUnknownMembers(true)); err != nil {
		return nil, userError("report has an unknown field, or a field of the wrong type")
	}
	if err := report.Check(); err != nil {
		return nil, userError(err.Error())
	}
	return report, nil
}

// keylimeReportText returns the JSON of a report, which is either the string in the field "report"
// or the whole request.
func keylimeReportText(data map[string]any) ([]byte, error) {
	if text, ok := data["report"].(string); ok && len(data) == 1 {
		return []byte(text), nil
	}
	return json.Marshal(data)
}

// storeKeylimeReport stores a report from the Keylime controller, which must be an active host. It
// returns the number of machines in report.Unknown that match an enrolled host.
func storeKeylimeReport(ctx context.Context, s logical.Storage, caller attest.TPMID, report *keylimestate.Report, now time.Time) (int, error) {
	controllerName, controller, err := loadHostByTPMID(ctx, s, caller)
	if err != nil {
		return 0, err
	}
	if controller == nil || controller.State != hostActive {
		return 0, errNotController
	}
	for _, update := range report.Hosts {
		if err := storeKeylimeUpdate(ctx, s, update, now); err != nil {
			return 0, err
		}
	}
	for _, uuid := range report.Removed {
		if err := s.Delete(ctx, keylimeRemovalPrefix+uuid); err != nil {
			return 0, err
		}
	}
	if report.SuspendQuarantines {
		if err := suspendQuarantines(ctx, s, now); err != nil {
			return 0, err
		}
	}
	if report.Poll == nil {
		return 0, nil
	}
	poll := *report.Poll
	poll.By = controllerName
	poll.At = now.UTC().Truncate(time.Second)
	poll.Stale = false
	if err := save(ctx, s, keylimePollKey, poll); err != nil {
		return 0, err
	}
	if poll.Error != "" {
		return 0, nil
	}
	return storeUnknownMachines(ctx, s, report.Unknown)
}

// storeKeylimeUpdate stores a host's Keylime binding and status. The host may have been deleted, or
// its TPM replaced, while the controller was adding its Keylime agent. In that case the agent is
// queued for removal instead.
func storeKeylimeUpdate(ctx context.Context, s logical.Storage, update keylimestate.Update, now time.Time) error {
	h, err := load[host](ctx, s, hostPrefix+update.Host)
	if err != nil {
		return err
	}
	binding := update.Binding
	if h != nil && (binding == nil || slices.Contains(h.TPMIDs, binding.TPMID)) {
		return editKeylimeRecord(ctx, s, update.Host, func(record *keylimestate.Record) { applyKeylimeUpdate(record, update, now) })
	}
	if binding == nil || !binding.Managed {
		return nil
	}
	_, renamedHost, err := loadHostByTPMID(ctx, s, binding.TPMID)
	if err != nil || renamedHost != nil {
		return err
	}
	return queueAgentRemoval(ctx, s, *binding)
}

// applyKeylimeUpdate copies an update into the host's record, and keeps track of violations.
func applyKeylimeUpdate(record *keylimestate.Record, update keylimestate.Update, now time.Time) {
	hadViolation := record.Status.Violation
	record.Status = update.Status
	if record.WantsPrograms() && update.Programs != nil {
		record.Programs = update.Programs
	}
	applyKeylimeBinding(record, update.Binding)
	// The controller has carried out a reset once it has added the agent again.
	isReset := record.Settings != nil && record.Settings.Reset && !record.NeedsAdd()
	isNewViolation := update.Status.Violation && (!hadViolation || isReset)
	if isReset {
		record.Violation = nil
	}
	if isNewViolation && (record.OpenViolation() == nil || record.Violation == nil) { // an earlier one that is still open stays
		record.Violation = &keylimestate.Violation{Reason: update.Status.Reason, At: now.UTC().Truncate(time.Second)}
	}
	// A request for a reset is good for one failure, and only for one that the operator knew of.
	if record.Settings != nil && (isReset || isNewViolation) {
		record.Settings.Reset = false
	}
	if update.Status.Violation && record.Violation != nil && record.Violation.Files == nil {
		record.Violation.Files = update.ViolatingFiles
	}
}

// applyKeylimeBinding replaces the binding. It ignores a revision that the auth method has not
// issued, which would make later settings appear to be in effect.
func applyKeylimeBinding(record *keylimestate.Record, binding *keylimestate.Binding) {
	var applied, issued int64
	if record.Binding != nil {
		applied = record.Binding.Revision
	}
	if record.Settings != nil {
		issued = record.Settings.Revision
	}
	record.Binding = binding
	if binding == nil {
		return
	}
	if binding.Revision > max(applied, issued) {
		binding.Revision = applied
	}
	if binding.ManualPolicies != (keylimestate.Policies{}) {
		record.InheritedPolicies = keylimestate.Policies{}
	}
}

// storeUnknownMachines looks up each machine's host by TPM ID, and creates or updates that host's
// Keylime record. Machines without a host are stored as unknown. It returns the number of hosts
// found.
func storeUnknownMachines(ctx context.Context, s logical.Storage, machines []keylimestate.Machine) (int, error) {
	var unknown []keylimestate.Machine
	for _, machine := range machines {
		name, h, err := loadHostByTPMID(ctx, s, machine.TPMID)
		if err != nil {
			return 0, err
		}
		if h == nil {
			unknown = append(unknown, machine)
			continue
		}
		err = editKeylimeRecord(ctx, s, name, func(record *keylimestate.Record) {
			record.Status = keylimestate.Status{Agent: machine.Agent, State: keylimestate.Pending}
		})
		if err != nil {
			return 0, err
		}
	}
	discovered := len(machines) - len(unknown)
	stored, err := load[[]keylimestate.Machine](ctx, s, keylimeUnknownKey)
	if err != nil {
		return 0, err
	}
	if stored != nil && slices.Equal(*stored, unknown) {
		return discovered, nil
	}
	return discovered, save(ctx, s, keylimeUnknownKey, unknown)
}
