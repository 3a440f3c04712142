package api

import (
	"math"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// past keeps samples of the last hour and of the last day in memory. A restart loses them.
type past[T any] struct {
	// every is the time between two samples of the hour, and count how many there are. Those of the day are means of perDay
	// others, and as many.
	every time.Duration
	count int
	mean  func([]T) T

	mu        sync.Mutex // guards what follows
	hour, day ring[T]
	added     int
}

const perDay = 24

func newPast[T any](every time.Duration, mean func([]T) T) *past[T] {
	return &past[T]{every: every, count: int(time.Hour / every), mean: mean}
}

// add keeps one more sample of the hour, and now and then one of the day.
func (p *past[T]) add(one T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hour.add(one, p.count)
	if p.added++; p.added%perDay == 0 {
		all := p.hour.all()
		p.day.add(p.mean(all[len(all)-perDay:]), p.count)
	}
}

// of returns the samples of the last day or hour, the oldest first, and the time between two of them.
func (p *past[T]) of(day bool) ([]T, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if day {
		return p.day.all(), perDay * p.every
	}
	return p.hour.all(), p.every
}

// ring has the last values.
type ring[T any] struct {
	list []T
	next int // where the next one goes once the ring is full
}

func (r *ring[T]) add(one T, most int) {
	if len(r.list) < most {
		r.list = append(r.list, one)
		return
	}
	r.list[r.next] = one
	r.next = (r.next + 1) % most
}

// all returns them, the oldest first.
func (r *ring[T]) all() []T {
	return append(append(make([]T, 0, len(r.list)), r.list[r.next:]...), r.list[:r.next]...)
}

// setMean sets each number to the mean of those in list that are known.
func setMean(numbers []float32, list [][]float32) {
	for i := range numbers {
		sum, known := 0.0, 0
		for _, one := range list {
			if v := float64(one[i]); !math.IsNaN(v) {
				sum, known = sum+v, known+1
			}
		}
		numbers[i] = float32(sum / float64(known)) // NaN if none is known
	}
}

// span is what somebody asks for: the samples of the last day or hour, after a time in Unix milliseconds.
type span struct {
	day   bool
	since int64
}

func spanOf(r *http.Request) (want span, err error) {
	query := r.URL.Query()
	switch text := query.Get("range"); text {
	case "", "hour":
	case "day":
		want.day = true
	default:
		return want, badRequest("range is %q, expected hour or day", text)
	}
	if text := query.Get("since"); text != "" {
		if want.since, err = strconv.ParseInt(text, 10, 64); err != nil {
			return want, badRequest("since is %q, expected Unix milliseconds", text)
		}
	}
	return want, nil
}
