// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"reflect"
	"strings"
	"sync"
	"time"

	"github.com/openbao/openbao/sdk/v2/framework"
	"github.com/openbao/openbao/sdk/v2/helper/consts"
	"github.com/openbao/openbao/sdk/v2/helper/locksutil"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/util/pluginserver"
)

// operationPrefix is the prefix of all OpenAPI operation IDs.
const operationPrefix = "tpm"

// Version is the semantic version, with a leading v, that the plugin reports to OpenBao.
// The linker or the main package replaces this default with the version of the build.
var Version = "v0.3.0-dev"

// backend implements [logical.Backend] for one mount of the auth method.
type backend struct {
	*framework.Backend

	storage    logical.Storage // used for writes outside of a request
	challenges *challengeSealer
	cache      *recordCache
	rootsCache rootsCache
	ekCache    *ekCache
	lastSeen   lastSeenTable
	stats      *statistics
	// wallClock is used for certificates and records. Challenges use a separate, monotonic clock.
	wallClock func() time.Time
	random    io.Reader

	// recordsMu serializes changes by operators and excludes logins during a change. pinLocks
	// serializes logins that write records of the same TPM or AK. Transactions cannot replace these
	// locks, because logins read their records from the cache.
	recordsMu    sync.RWMutex
	pinLocks     []*locksutil.LockEntry
	listLocks    []*locksutil.LockEntry // serializes the writes of one host's package list
	loginWriter  batchWriter
	reportWriter batchWriter

	fleetFileMu sync.Mutex // serializes the reads and writes of the fleet file's parts
	changes     changeTracker
	waker       waker

	writeTimeout       time.Duration
	pendingRestoreFile string

	backlog       backlogDetector
	loginLimiter  limiter // limits concurrent challenges and logins
	reportLimiter limiter // limits concurrent host reports

	lastTidy time.Time // time of the last periodic tidy
}

// Factory creates the backend for one mount. It implements [logical.Factory].
func Factory(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
	b, err := newBackend(config.BackendUUID)
	if err != nil {
		return nil, err
	}
	cachedConfig := *config
	cachedConfig.System = pluginserver.CacheSystemView(config.System)
	if err := b.Setup(ctx, &cachedConfig); err != nil {
		return nil, fmt.Errorf("set up backend: %w", err)
	}
	b.storage = config.StorageView
	return b, nil
}

// cleanup shuts this backend down. It invalidates all outstanding challenges and flushes the
// last-seen table to storage. If the node has already lost leadership, the flush fails, and up to a
// minute of last-seen data is lost.
func (b *backend) cleanup(ctx context.Context) {
	b.challenges.destroyKey()
	b.flushLastSeen(ctx)
}

// flushLastSeen writes the last-seen table to storage before the process exits, and logs any error.
// It does nothing on a standby.
func (b *backend) flushLastSeen(ctx context.Context) {
	if b.isStandby() {
		return
	}
	if err := b.lastSeen.flush(ctx, b.storage); err != nil {
		b.Logger().Warn("cannot store when hosts last logged in", "detail", quoteDetail(err.Error()))
	}
}

// isStandby reports whether this node is a performance standby, which must not write.
func (b *backend) isStandby() bool {
	return b.System().ReplicationState().HasState(consts.ReplicationPerformanceStandby)
}

func newBackend(mountUUID string) (*backend, error) {
	start := time.Now()
	sealer, err := newChallengeSealer(rand.Reader, mountUUID, func() time.Duration { return time.Since(start) })
	if err != nil {
		return nil, err
	}
	cache, err := newRecordCache()
	if err != nil {
		return nil, err
	}
	ekCache, err := newEKCache()
	if err != nil {
		return nil, err
	}
	stats, err := newStatistics(start)
	if err != nil {
		return nil, err
	}
	b := &backend{
		challenges: sealer,
		cache:      cache,
		ekCache:    ekCache,
		stats:      stats,
		wallClock:  time.Now,
		random:     rand.Reader,
		pinLocks:   locksutil.CreateLocks(),
		listLocks:  locksutil.CreateLocks(),
		lastTidy:   start,

		pendingRestoreFile: restoregap.PendingFile,

		writeTimeout:  writeTimeout,
		loginLimiter:  limiter{freeSlots: maxConcurrentLogins},
		reportLimiter: limiter{freeSlots: maxBatchSize},
	}
	b.loginWriter.transact = b.transact
	b.reportWriter.transact = b.transact
	b.Backend = &framework.Backend{
		Help:           strings.TrimSpace(backendHelp),
		BackendType:    logical.TypeCredential,
		RunningVersion: Version,
		AuthRenew:      rejectRenewal,
		Invalidate:     func(_ context.Context, key string) { b.cache.invalidate(key) },
		PeriodicFunc:   b.periodicFunc,
		Clean:          b.cleanup,
		PathsSpecial: &logical.Paths{
			Unauthenticated: []string{challengePath, loginPath, joinPath + "*"},
			SealWrapStorage: []string{configKey, ticketPrefix},
		},
		Paths: b.paths(),
	}
	return b, nil
}

func (b *backend) paths() []*framework.Path {
	return []*framework.Path{
		b.pathChallenge(), b.pathLogin(), // first, because the SDK tries the patterns in order
		b.pathConfig(),
		b.pathRoleList(), b.pathRole(),
		b.pathHostList(), b.pathHost(), b.pathHostAction(), b.pathHostReplace(), b.pathHostRename(), b.pathHostReport(), b.pathHostsDetailed(),
		b.pathQuarantine(), b.pathKeylime(), b.pathHostKeylime(), b.pathHostKeylimeServer(), b.pathHostRequirement(), b.pathHostPackages(),
		b.pathHostSignedBoot(), b.pathHostLoginKey(), b.pathHostDefaultLoginKey(), b.pathInventory(),
		b.pathTombstoneList(), b.pathTombstone(),
		b.pathNewTicket(), b.pathTicketList(), b.pathTicket(),
		b.pathPendingList(), b.pathPending(), b.pathPendingApprove(), b.pathPendingDeny(),
		b.pathApprovalList(), b.pathApproval(),
		b.pathBaselineList(), b.pathBaseline(), b.pathBaselinePromote(),
		b.pathVerdict(),
		b.pathNewJoinDocument(), b.pathJoinDocumentList(), b.pathJoinDocument(), b.pathJoin(), b.pathFleet(),
		b.pathFleetFile(), b.pathChanges(), b.pathRestores(),
		b.pathStatistics(), b.pathTidy(),
	}
}

// HandleRequest is the entry point for all requests. It turns a panic into an [attest.RuleInternal]
// refusal.
//
// For challenge and login requests, it also enforces the size and concurrency limits. It replaces
// the framework's validation errors for these requests with an [attest.RuleSyntax] refusal, because
// those errors quote the client's input.
func (b *backend) HandleRequest(ctx context.Context, req *logical.Request) (resp *logical.Response, err error) {
	defer func() {
		if p := recover(); p != nil {
			resp = nil
			err = b.clientError(req, attest.Refuse(attest.RuleInternal, "panic: %v", p))
		}
	}()
	fromHost := isLoginPath(req.Path) && req.Operation != logical.HelpOperation
	if fromHost {
		if limit := maxRequestSize(req.Path); remainingSize(limit, req.Data) < 0 {
			return nil, b.clientError(req, attest.Refuse(attest.RuleSize, "message is longer than %d bytes", limit))
		}
		if err := b.precheckLogin(req); err != nil {
			return nil, b.clientError(req, err)
		}
		release, err := b.waitForSlot(ctx, req)
		if err != nil {
			return nil, err
		}
		defer release()
	}
	resp, err = b.Backend.HandleRequest(ctx, req)
	if err == nil && resp.IsError() && fromHost {
		return nil, b.clientError(req, attest.Refuse(attest.RuleSyntax, "%v", resp.Error()))
	}
	if err == nil && !resp.IsError() && isOperatorsChange(req) {
		b.noteChange(ctx, req.Storage)
	}
	if resp != nil && reflect.ValueOf(*resp).IsZero() {
		return nil, err // drop an empty response; see responseForWrite
	}
	return resp, err
}

// isLoginPath reports whether path is one of the two endpoints of the login protocol.
func isLoginPath(path string) bool { return path == challengePath || path == loginPath }

// precheckLogin rejects a login that has no valid challenge, before the login waits for the
// limiter. A waiting login can hold 1.4 MB of memory. precheckLogin reads only the short challenge
// and role fields, and does not consume the challenge.
//
// A standby skips the check and forwards the login, because only the active node has the challenge
// key.
func (b *backend) precheckLogin(req *logical.Request) error {
	if req.Path != loginPath || req.Operation == logical.ResolveRoleOperation || b.isStandby() {
		return nil
	}
	encoded, _ := req.Data["challenge"].(string)
	role, _ := req.Data["role"].(string)
	if err := attest.CheckRoleName(role); err != nil {
		return err
	}
	token, err := base64.StdEncoding.DecodeString(encoded[:min(len(encoded), 2*attest.MaxChallenge)])
	switch {
	case err != nil || encoded == "":
		return attest.Refuse(attest.RuleSyntax, "challenge is missing or not base64")
	case len(token) > attest.MaxChallenge:
		return attest.Refuse(attest.RuleSize, "challenge has %d characters", len(encoded))
	}
	_, err = b.challenges.peek(token, role)
	return err
}

// maxRequestSize returns the size limit, in bytes, of a request to a login path.
func maxRequestSize(path string) int {
	if path == loginPath {
		return attest.MaxLoginRequest
	}
	return attest.MaxChallengeRequest
}

// remainingSize returns limit minus the approximate size of data, a value decoded from JSON. A
// negative result means that data is too large. It avoids copying data, because OpenBao accepts
// requests of up to 32 MiB.
func remainingSize(limit int, data any) int {
	switch d := data.(type) {
	case string:
		return limit - len(d)
	case []any:
		for i := 0; i < len(d) && limit >= 0; i++ {
			limit = remainingSize(limit-1, d[i])
		}
	case map[string]any:
		for key, value := range d {
			limit = remainingSize(limit-len(key), value)
			if limit < 0 {
				break
			}
		}
	}
	return limit
}

// rejectRenewal rejects the renewal of service tokens. OpenBao itself rejects the renewal of batch
// tokens. A host that needs another token must log in again.
func rejectRenewal(context.Context, *logical.Request, *framework.FieldData) (*logical.Response, error) {
	return logical.ErrorResponse("tokens of this auth method cannot be renewed: log in again"), nil
}

const backendHelp = `
The tpm auth method lets hosts log in with their TPM.

A login takes two requests. The host sends the certificate of its TPM's endorsement
key and receives a challenge. It then sends a quote over the role's PCRs, which only
this TPM can sign, and receives a token.

To set up the mount, write to these paths:

  config        the trusted TPM vendors and the addresses of this mount
  role/:name    what a login must prove and which token it returns
  host/:name    each host's TPM and the roles that it may use
`
