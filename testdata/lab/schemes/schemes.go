// Package schemes generates the ways in which applications name the keys of an object, for the tests of automatic co-location.
package schemes

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"strings"
)

// Scheme names the keys that requests use together.
type Scheme struct {
	// requests holds the names of each kind of request. In them, ID stands for the object's ID, and SUB for another value that varies.
	requests  [][]string
	id, sub   values
	serialize func(string) string
	seed      uint64
}

// values returns the i-th value of a kind. No two are equal.
type values func(r *rand.Rand, i int) string

// Kinds returns the number of kinds of requests.
func (s Scheme) Kinds() int { return len(s.requests) }

// Request returns the keys of the i-th request, which has its own ID.
func (s Scheme) Request(i int) (keys []string) {
	r := rand.New(rand.NewPCG(s.seed, uint64(i)))
	fill := strings.NewReplacer("ID", s.id(r, i), "SUB", s.sub(r, r.IntN(100_000)))
	for _, name := range s.requests[i%len(s.requests)] {
		keys = append(keys, s.serialize(fill.Replace(name)))
	}
	return keys
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func counter(_ *rand.Rand, i int) string { return fmt.Sprint(i) }

func number(r *rand.Rand, i int) string { return fmt.Sprint(1000*(i*7919%100_003) + r.IntN(1000)) }

func uuid(r *rand.Rand, _ int) string {
	return fmt.Sprintf("%08x-%04x-4%03x-a%03x-%012x", r.Uint32(), r.IntN(1<<16), r.IntN(1<<12), r.IntN(1<<12), r.Int64N(1<<48))
}

func digest(r *rand.Rand, _ int) string { return fmt.Sprintf("%016x%016x", r.Uint64(), r.Uint64()) }

func token(r *rand.Rand, _ int) string {
	var raw [12]byte
	for i := range raw {
		raw[i] = byte(r.Uint32())
	}
	return base64.RawURLEncoding.EncodeToString(raw[:])
}

func word(r *rand.Rand, i int) (text string) {
	for n := i*7919%100_003 + 1; n > 0; n /= 60 {
		text += string("bdfgklmnprst"[n%12]) + string("aeiou"[n/12%5])
	}
	return text + pick(r, "", "n", "ster", "lia")
}

func handle(r *rand.Rand, i int) string { return word(r, i) + pick(r, "", "42", "1987", "_x") }

func email(r *rand.Rand, i int) string {
	return pick(r, "", "ann.", "joe.") + word(r, i) + pick(r, "", "7") + "@" + pick(r, "example.com", "example.com", "mail.example.org", word(r, i/9)+".test")
}

func ipv4(_ *rand.Rand, i int) string { return fmt.Sprintf("10.%d.%d.%d", i>>16, i>>8&255, i&255) }

func ipv6(r *rand.Rand, i int) string { return fmt.Sprintf("2001:db8:%x::%x", i/100, 16*i+r.IntN(16)) }

func endpoint(r *rand.Rand, i int) string { return fmt.Sprint(ipv4(r, i/3), ":", 7000+i%3) }

func nested(r *rand.Rand, i int) string { return fmt.Sprint(r.IntN(4), ":doc:", i) }

func tenant(r *rand.Rand, i int) string {
	return fmt.Sprint(word(rand.New(rand.NewPCG(0, 0)), i/20), ":doc:", number(r, i))
}

func empty(*rand.Rand, int) string { return "" }

func plain(name string) string { return name }

// java is the encoding of a string by ObjectOutputStream, which Spring's default RedisTemplate uses.
func java(name string) string {
	return "\xac\xed\x00\x05t" + string([]byte{byte(len(name) >> 8), byte(len(name))}) + name
}

func json(name string) string { return `"` + name + `"` }

func php(name string) string { return fmt.Sprintf(`s:%d:"%s";`, len(name), name) }

// Known returns the schemes of some libraries and applications.
func Known() []Scheme {
	centrifugo := [][]string{{"rt.log.room:ID", "rt.log.head.room:ID", "rt.seen.room:ID.SUB"}}
	sometimes := func(r *rand.Rand, i int) string { return pick(r, "", word(r, i), "order-"+counter(r, i), uuid(r, i)) }
	return []Scheme{
		{[][]string{{"user:ID", "user:ID:cart"}}, counter, empty, java, 0},
		{[][]string{{"ID", "ID:transaction_lock", "released:{ID:transaction_lock}:1"}}, uuid, empty, plain, 0},
		{centrifugo, counter, empty, plain, 0},
		{centrifugo, counter, sometimes, plain, 0},
		{[][]string{{"rt.log.ID", "rt.log.head.ID", "rt.seen.ID.SUB"}}, word, uuid, plain, 0},
		{[][]string{{"user:ID", "user:tags:ID"}}, counter, empty, plain, 0},
		{[][]string{{"user:ID", "user:ID:cart"}, {"user:ID", "user:tags:ID"}, {"user:tags:ID", "user:tags:ID:new"}}, counter, empty, plain, 0},
		{[][]string{{"ID:cart", "ID:seen"}, {"ID", "ID:SUB"}}, uuid, counter, plain, 0},
	}
}

// Generate returns a random scheme.
func Generate(r *rand.Rand) Scheme {
	s := Scheme{seed: r.Uint64(), id: pick[values](r, counter, number, uuid, digest, token, word, handle, email, ipv4, ipv6, endpoint, nested, tenant),
		sub: pick[values](r, counter, uuid, word), serialize: pick(r, plain, plain, plain, plain, java, java, json, php)}
	separator, namespace := pick(r, ":", ":", ":", ".", "/", "-", "_", "|", "::"), pick(r, "", "", "app:", "shop:v2:", ":1:")
	words := []string{"user", "cart", "tags", "lock", "meta", "seen", "log", "head", "item", "index"}
	r.Shuffle(len(words), func(i, j int) { words[i], words[j] = words[j], words[i] })
	record, names := words[0], []string(nil)
	for _, part := range words[1 : 3+r.IntN(3)] {
		name := pick(r, "R ID", "R ID P", "R ID P", "P ID", "R P ID", "P R ID", "ID P", "R ID P SUB", "P SUB R ID", "R {ID} P", "P {R ID}", "P {ID P}")
		names = append(names, namespace+strings.NewReplacer("R", record, "P", part, " ", separator).Replace(name))
	}
	if s.requests = [][]string{names}; len(names) > 2 && r.IntN(2) == 0 {
		s.requests = [][]string{names[:2], names[1:]}
	}
	return s
}
