// Answers questions about the order of a run's events. A position is the index of an event in the drawn trace.

class Events {
  constructor(walk) {
    this.walk = walk;
  }

  partyOf(position) {
    return this.walk.parties[this.walk.lanes[position - this.walk.first]];
  }

  // Return the position at which the trip that ends with this event began, or undefined if that is not drawn.
  sourceOf(position) {
    const trip = this.walk.trips[position - this.walk.first];
    return trip && position - trip >= this.walk.first ? position - trip : undefined;
  }

  // Return the step that has this event. For an event after the diagram, return the number of steps.
  stepOf(position) {
    let [low, high] = [0, this.walk.steps.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.walk.steps[middle].end > position) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  positionsOf(step) {
    const { steps, first, lanes } = this.walk;
    const start = step ? steps[step - 1].end : first;
    return Array.from({ length: Math.min(steps[step].end, first + lanes.length) - start }, (_, index) => start + index);
  }

  // Return the direct cause of an event as { from, arrival }, or undefined if none is drawn. If the event's step began
  // with an arrival, that is the start of the trip. After a timer or a fault, it is the party's previous event.
  causeOf(position) {
    const party = this.partyOf(position);
    const step = this.stepOf(position);
    const start = step ? this.walk.steps[step - 1].end : this.walk.first;
    for (let at = position; at >= this.walk.first; at--) {
      if (this.partyOf(at) !== party) continue;
      if (at < start) return { from: at };
      if (!this.walk.trips[at - this.walk.first]) continue;
      const from = this.sourceOf(at);
      return from === undefined ? undefined : { from, arrival: at };
    }
  }

  // Return an event, its direct cause, the direct cause of that, and so on.
  chainTo(position) {
    const chain = [];
    for (let link = { from: position }; link; link = this.causeOf(link.from)) chain.push(link);
    return chain;
  }

  // Return the positions of an event and of all that happened before it, in Lamport's sense.
  pastOf(position) {
    const past = new Set();
    const latest = new Map([[this.partyOf(position), position]]); // each party's last event in that past
    for (let at = position; at >= this.walk.first; at--) {
      if (at > (latest.get(this.partyOf(at)) ?? -1)) continue;
      past.add(at);
      const source = this.sourceOf(at);
      if (source > (latest.get(this.partyOf(source)) ?? -1)) latest.set(this.partyOf(source), source);
    }
    return past;
  }
}
