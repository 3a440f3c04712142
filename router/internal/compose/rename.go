package compose

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/fence"
	"codis/router/resp"
)

// A rename moves its value in one or more attempts (COMMANDS X4 to X7). Each step is atomic on its server:
//
//	1. target: open a ticket     2. holder: park the value     3. target: deliver, if the ticket is open
//	4. holder: drop the value    5. target: delete the ticket
//
// The hash fence.RenamesKey lists the tickets and parked values of a database. The ticket alone decides whether an attempt has
// succeeded, so any number of nodes can settle it at any time.

// In all scripts, KEYS[1] is fence.RenamesKey, KEYS[2] is the parked value, and ARGV[1] is the attempt.
const (
	// digestLua returns '' for a missing key, and nil for one that is too large to compare.
	digestLua = `local function digest(key)
  local size = redis.call('memory', 'usage', key)
  if not size then return '' elseif size <= 8388608 then return redis.sha1hex(redis.call('dump', key)) end
end
`
	// openLua returns the digest of KEYS[3]. A full server refuses it, before the source is touched.
	openLua = digestLua + `local before = digest(KEYS[3]) or '?'
local reply = redis.pcall('hset', KEYS[1], 't' .. ARGV[1], 'open')
return type(reply) == 'table' and reply or before`
	// parkLua takes KEYS[3], which the attempt ARGV[2] may have parked, so only one caller gets it. The destination's digest from before
	// the rename, ARGV[3], stays with the value. A full server allows writes after a script's first.
	parkLua = `local before = redis.call('hget', KEYS[1], 'p' .. ARGV[2]) or ARGV[3]
redis.call('hdel', KEYS[1], 'p' .. ARGV[2])
if redis.call('exists', KEYS[3]) == 0 then return {} end
local value, ttl = redis.call('dump', KEYS[3]), redis.call('pttl', KEYS[3])
redis.call('rename', KEYS[3], KEYS[2])
redis.call('hset', KEYS[1], 'p' .. ARGV[1], before)
return {value, ttl, before}`
	// deliverLua writes KEYS[3] if it has the digest ARGV[2]. It uses KEYS[4] to cause the event rename_to.
	deliverLua = digestLua + `if redis.call('hget', KEYS[1], 't' .. ARGV[1]) ~= 'open' then return 'revoked' end
if ARGV[2] ~= '*' and digest(KEYS[3]) ~= ARGV[2] then return 'taken' end
local reply = redis.pcall('restore', KEYS[4], ARGV[3], ARGV[4], 'replace')
if reply.err then return reply end
redis.call('rename', KEYS[4], KEYS[3])
redis.call('hset', KEYS[1], 't' .. ARGV[1], 'moved')
return 'moved'`
	// confirmLua gives the WAIT of durability-replicas something to wait for, even if an earlier call has made the change.
	confirmLua = `redis.pcall('publish', KEYS[1], '')
`
	revokeLua = confirmLua + `if redis.call('hget', KEYS[1], 't' .. ARGV[1]) == 'moved' then return 'moved' end
redis.call('hdel', KEYS[1], 't' .. ARGV[1])
return 'revoked'`
	dropLua = confirmLua + `redis.call('unlink', KEYS[2])
return redis.call('hdel', KEYS[1], 'p' .. ARGV[1])`
	// unparkLua renames the parked value to KEYS[3] on the same server.
	unparkLua = `local result = 'missing'
if redis.call('exists', KEYS[2]) == 1 then
  if redis.call('renamenx', KEYS[2], KEYS[3]) == 0 then return 'taken' end
  result = 'moved'
end
redis.call('hdel', KEYS[1], 'p' .. ARGV[1])
return result`
)

// The results of an attempt to move a value.
const (
	moved = "moved"
	// taken means that the name does not have the expected digest.
	taken = "taken"
	// missing means that there is no such value, or that another node has settled it.
	missing = "missing"
	// unsupported means that the holder has refused to run the script.
	unsupported = "unsupported"
)

// Digests with a special meaning.
const (
	absent   = ""
	anyValue = "*"
)

// The indexes of a rename's keys.
const (
	source = iota
	destination
)

// Outcome says where a rename's value has ended.
type Outcome string

const (
	// Unknown means that the attempt is not settled, or that another node has settled it.
	Unknown Outcome = "unknown"
	// Renamed means that the attempt has delivered the value.
	Renamed Outcome = "delivered"
	// Returned means that the value is under its old name.
	Returned Outcome = "returned to the source"
	// Quarantined means that clients have written both names in the meantime. fsck reports the value.
	Quarantined Outcome = "quarantined"
)

const errNoSuchKey Refusal = "-ERR no such key\r\n"

// Attempt identifies one attempt to move a rename's value from the group Holder, where it is parked, to the group Target.
type Attempt struct {
	ID                  uint64
	Holder, Target      int
	Source, Destination string
}

func (a Attempt) String() string {
	return fmt.Sprintf("%d %d %d %q %q", a.ID, a.Holder, a.Target, a.Source, a.Destination)
}

// ParseAttempt parses a field of the hash fence.RenamesKey.
func ParseAttempt(field string) (a Attempt, ok bool) {
	var kind rune
	_, err := fmt.Sscanf(field, "%c%d %d %d %q %q", &kind, &a.ID, &a.Holder, &a.Target, &a.Source, &a.Destination)
	return a, err == nil
}

func (a Attempt) parked() string { return fence.RenamesKey + ":" + strconv.FormatUint(a.ID, 36) }

// rename runs RENAME or RENAMENX.
func (c *Call) rename() ([]byte, error) {
	a := Attempt{rand.Uint64(), c.Groups[source], c.Groups[destination], c.Args[1], c.Args[2]}
	condition, done := anyValue, resp.AppendSimple(nil, "OK")
	if c.Name == "renamenx" {
		condition, done = absent, resp.AppendInt(nil, 1)
	}
	replies, err := c.query(c.step(source, "MEMORY USAGE"), c.script(a.Target, openLua, a, []string{a.Destination}))
	before, isOpen := replies[1].Text(), replies[1].Err() == nil
	switch {
	case replies[0].IsNil():
		err = errNoSuchKey
	case err != nil:
		err = explain(err, Returned)
	case condition == absent && before != absent:
		c.deleteTicket(a)
		return resp.AppendInt(nil, 0), nil
	default:
		err = c.admit(replies[0].Int)
	}
	if err != nil {
		if isOpen {
			c.deleteTicket(a)
		}
		c.Unsettled = c.Unsettled || !isOpen
		return nil, err
	}
	result, err := c.move(a, c.script(a.Holder, parkLua, a, []string{a.Source}, "", before), a.Destination, condition)
	switch result {
	case moved:
		return done, nil
	case missing:
		return nil, errNoSuchKey
	case unsupported:
		c.deleteTicket(a)
		return nil, ErrNeedsRule
	}
	switch outcome := c.Settle(a); {
	case outcome == Renamed:
		return done, nil
	case outcome == Returned && result == taken:
		return resp.AppendInt(nil, 0), nil
	default:
		return nil, explain(cmp.Or(err, error(Refusal("-ERR the rename was interrupted\r\n"))), outcome)
	}
}

// explain adds to the error of a step what has become of the value.
func explain(err error, outcome Outcome) error {
	if outcome == Returned && isUnsupported(err) {
		return ErrNeedsRule
	}
	text := strings.Replace(strings.TrimSuffix(err.Error(), "\r\n"), "the write was applied", "a step of the rename was applied", 1)
	switch outcome {
	case Returned:
		return Refusal(text + "; the source remains\r\n")
	case Quarantined:
		return Refusal(text + "; other clients have written both keys, so the value is in quarantine, see CODIS.FSCK\r\n")
	}
	return Refusal(text + "; outcome unknown, the value will be under one of the two names\r\n")
}

// move runs steps 2 to 5. Without a condition, the name must have the digest that the destination had before the rename. After an
// error, and if the delivery is refused, the attempt must be settled.
func (c *Call) move(a Attempt, park Step, name string, condition ...string) (result string, err error) {
	replies, err := c.query(park)
	if err != nil && isUnsupported(err) {
		return unsupported, err
	} else if err != nil {
		return "", err
	}
	parked := replies[0].Array
	if len(parked) == 0 {
		c.deleteTicket(a)
		return missing, nil
	}
	digest := append(condition, parked[2].Text())[0]
	result, err = c.eval(c.script(a.Target, deliverLua, a, []string{name, fence.RenamesKey + ":new"}, digest, restoreTTL(parked[1].Int), parked[0].Text()))
	if result == moved {
		c.finish(a)
	}
	return result, err
}

// finish runs steps 4 and 5. The ticket must outlive the parked value, which would otherwise be returned to the source.
func (c *Call) finish(a Attempt) {
	if _, err := c.eval(c.script(a.Holder, dropLua, a, nil)); err != nil {
		c.Unsettled = true
	} else {
		c.deleteTicket(a)
	}
}

func (c *Call) deleteTicket(a Attempt) {
	_, err := c.query(Step{slices.Index(c.Groups, a.Target), []string{"HDEL", fence.RenamesKey, "t" + a.String()}})
	c.Unsettled = c.Unsettled || err != nil
}

// Settle finishes an interrupted attempt. A value that was not delivered returns to the source. If a client has written that since, it
// goes to the destination, unless that has changed too. Groups must include the attempt's groups.
func (c *Call) Settle(a Attempt) Outcome {
	outcome, err := c.settle(a)
	if err != nil {
		c.Unsettled = true
		return Unknown
	}
	return outcome
}

func (c *Call) settle(a Attempt) (Outcome, error) {
	result, err := c.eval(c.script(a.Target, revokeLua, a, nil))
	if result == moved {
		c.finish(a)
		return Renamed, nil
	} else if err != nil {
		return Unknown, err
	}
	outcome := Returned
	if c.Groups[source] == a.Holder { // needs no free memory
		result, err = c.eval(c.script(a.Holder, unparkLua, a, []string{a.Source}))
	} else {
		a, result, err = c.retry(a, c.Groups[source], a.Source, absent)
	}
	if result == taken {
		outcome = Renamed
		a, result, err = c.retry(a, c.Groups[destination], a.Destination)
	}
	if result == taken {
		outcome = Quarantined
		result, err = c.eval(c.script(a.Holder, unparkLua, a, []string{fence.QuarantineKey(a.ID, []byte(a.Destination))}))
	}
	if result != moved {
		outcome = Unknown
	}
	return outcome, err
}

// retry moves the value of a revoked attempt in a new one, which it returns. If the result is taken, the new attempt is revoked too.
func (c *Call) retry(old Attempt, group int, name string, condition ...string) (a Attempt, result string, err error) {
	a = Attempt{rand.Uint64(), old.Holder, group, old.Source, old.Destination}
	replies, err := c.query(Step{slices.Index(c.Groups, a.Holder), []string{"MEMORY", "USAGE", old.parked()}}, c.script(group, openLua, a, []string{name}))
	if err == nil && !c.Reserve(4*replies[0].Int) {
		err = ErrNoMemory
	}
	if err == nil {
		result, err = c.move(a, c.script(a.Holder, parkLua, a, []string{old.parked()}, old.String(), "?"), name, condition...)
	}
	if result == taken {
		c.deleteTicket(a)
	} else if err == nil && result != moved && result != missing {
		err = errors.New("another node has revoked the attempt")
	}
	return a, result, err
}

// script returns the step that runs one of the scripts above on a group's master.
func (c *Call) script(group int, body string, a Attempt, keys []string, args ...string) Step {
	head := []string{"EVAL", body, strconv.Itoa(2 + len(keys)), fence.RenamesKey, a.parked()}
	return Step{slices.Index(c.Groups, group), slices.Concat(head, keys, []string{a.String()}, args)}
}

func (c *Call) eval(step Step) (result string, err error) {
	replies, err := c.query(step)
	if err != nil {
		return "", err
	}
	return replies[0].Text(), nil
}
