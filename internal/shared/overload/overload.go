// SPDX-License-Identifier: Apache-2.0

// Package overload defines how the auth method defers challenge requests that it cannot serve yet.
//
// The plugin responds with HTTP 429 and [Message], and the client chooses a delay. There is no
// Retry-After header, because OpenBao removes it unless the mount is tuned.
package overload

import "time"

// Message is the error text of a deferred challenge request.
const Message = "omen: busy with other logins; request the challenge again"

// MaxWait is the queue timeout of a challenge request. It is shorter than the time after which
// omen-agent sends the same request to a second node.
const MaxWait = 15 * time.Second
