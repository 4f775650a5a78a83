// SPDX-License-Identifier: Apache-2.0

package agent

import "funlab.casa/omen/attest/report"

func (a *Agent) removeSecrets() error { return nil }

func (a *Agent) reportSecrets() []report.Secret { return nil }
