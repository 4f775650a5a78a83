// SPDX-License-Identifier: Apache-2.0

// Package rollout implements "omen plan" and "omen apply". Start reading at [NewPlan].
package rollout
