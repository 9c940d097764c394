// A page that was opened from a disk may not start a worker from a file, so this starts the search
// worker from a copy of its source. `build` defines SEARCH_WORKER_SOURCE.
if (location.protocol === "file:") {
  window.Worker = class extends Worker {
    constructor() {
      super(URL.createObjectURL(new Blob([SEARCH_WORKER_SOURCE], { type: "text/javascript" })));
    }
  };
}
