#include "launches.h"

#include <cstring>
#include <utility>

#include "answers.h"
#include "known.h"
#include "log.h"
#include "logits.h"

// For the types of their arguments.
#define KERNELS_ARE_LINKED
#include "sampling.cu"

namespace recorder {
namespace {

constexpr std::size_t TABLE_BYTES_MAX = 400'000;
// Rows of logits whose sampling is interpreted. Rows are independent, so these stand for all.
constexpr unsigned SAMPLED_ROWS = 8;

// The records of the last draw, until they are downloaded.
const void* drawn = nullptr;
unsigned drawn_rows = 0;

std::size_t variable(const char* name) { return std::getenv(name) ? std::stoul(std::getenv(name)) : 0; }
const std::size_t VOCABULARY = variable("FLEETUNE_RECORD_VOCABULARY"), EXPERTS = variable("FLEETUNE_RECORD_EXPERTS");

template <bool MAY_IDLE> unsigned skip(const Launch& launch) {
    static std::unordered_map<u64, unsigned> known;
    auto [entry, is_new] = known.try_emplace(launch.shape(true));
    if (is_new) {
        Untimed untimed;
        entry->second = log_measurement(entry->first, [&] { return measure_sample(launch, MAY_IDLE); });
    }
    return entry->second;
}

// Runs the whole grid once for each shape, and later repeats what it wrote.
unsigned route(const Launch& launch) {
    struct Write {
        std::size_t tensor, offset;
        std::vector<u8> bytes;
    };
    static std::unordered_map<u64, std::pair<unsigned, std::vector<Write>>> known;
    Untimed untimed;
    auto [entry, is_new] = known.try_emplace(launch.shape(false));
    auto& [measurement, writes] = entry->second;
    std::vector<u64> tensors = launch.tensors();
    for (const Write& it : writes) std::copy(it.bytes.begin(), it.bytes.end(), reinterpret_cast<u8*>(tensors.at(it.tensor)) + it.offset);
    if (!is_new) return measurement;

    if (launch.name == "route_choose") {
        Array logits = launch.argument<Array>(0);
        std::size_t count = launch.grid.blocks * EXPERTS;
        if (logits.dtype == F32) std::generate_n(static_cast<float*>(logits.data), count, router_logit);
        else std::generate_n(static_cast<bf16*>(logits.data), count, [] { return to_bf16(router_logit()); });
    }
    Extents written;
    std::string fields = measure_first(launch, launch.grid.blocks, &written);
    measurement = log_measurement(entry->first, [&] { return fields; });
    for (std::size_t tensor = 0; tensor < tensors.size(); tensor++) {
        Extent it = written[tensors[tensor]];
        if (it.end != 0) writes.push_back({tensor, it.start - tensors[tensor], {reinterpret_cast<u8*>(it.start), reinterpret_cast<u8*>(it.end)}});
    }
    return measurement;
}

// Returns a hash of the settings that decide the work of a row.
u64 mode_of(const sampling::Task& it) {
    u64 hash = 0;
    for (double setting : std::initializer_list<double>{it.top_p, it.log_min_p, it.sharpness}) hash = mixed(hash, std::hash<double>()(setting));
    for (u64 setting : {it.choice, it.top_k, it.alternatives, it.changed, it.edit_count / 256}) hash = mixed(hash, setting);
    return mixed(hash, it.mask == sampling::NONE);
}

// The kernels of sampling.cu take logits, tasks, summaries and the vocabulary. All of a pass meet a new mode together, so each
// finds the results of the one before.
unsigned sample(const Launch& launch) {
    static std::unordered_map<u64, unsigned> known;
    Untimed untimed;
    bool summarizes = launch.name == "summarize_logits", is_first = summarizes && launch.argument<u32>(5) == 0;
    unsigned row_blocks = summarizes ? launch.argument<u32>(4) : 1, rows = launch.grid.blocks / row_blocks;
    unsigned interpreted = std::min(rows, SAMPLED_ROWS);
    auto tasks = launch.argument<sampling::Task*>(1);
    auto [entry, is_new] = known.try_emplace(mixed(mixed(mixed(mode_of(tasks[0]), std::hash<std::string>()(launch.name)), is_first), interpreted));
    auto measure = [&] {
        for (unsigned i = 0; is_first && i < interpreted; i++) invent_token_logits(launch.argument<float*>(0) + tasks[i].row * VOCABULARY, VOCABULARY);
        return measure_first(launch, interpreted * row_blocks);
    };
    if (is_new) entry->second = log_measurement(entry->first, measure);
    if (launch.name == "draw_tokens") {
        static Answers answers;
        auto records = launch.argument<u32*>(4);
        for (unsigned i = 0; i < rows; i++) {
            std::fill_n(records + tasks[i].record, sampling::TOP + 2 * tasks[i].alternatives, 0);
            records[tasks[i].record + sampling::ID] = tasks[i].choice == sampling::GIVEN ? likely_token() : answers.next_token();
        }
        answers.end_pass();
        drawn = records, drawn_rows += rows;
    }
    return entry->second;
}

}  // namespace

Treatment treatment_of(const std::string& kernel) {
    if (kernel == "summarize_logits" || kernel == "describe_logits" || kernel == "draw_tokens") return sample;
    if (kernel == "route_choose" || kernel == "route_sort") return route;
    return kernel.rfind("grouped_", 0) == 0 ? skip<true> : skip<false>;
}

void copy_table(void* to, const void* from, std::size_t bytes) {
    if (bytes > TABLE_BYTES_MAX) return;
    Untimed untimed;
    std::memmove(to, from, bytes);
}

// Programs up to version 0.3 download logits, which are known by their size.
void download(void* to, const void* from, std::size_t bytes) {
    // The faults of new pages are the program's own work.
    for (std::size_t page = 0; page < bytes; page += 4096) static_cast<volatile char*>(to)[page] = 0;
    Untimed untimed;
    auto numbers = static_cast<float*>(to);
    std::size_t count = bytes / sizeof(float);
    if (drawn_rows > 0 && from == drawn) {
        std::memcpy(to, from, bytes);
        log_line("tokens " + std::to_string(std::exchange(drawn_rows, 0)));
    } else if (VOCABULARY != 0 && count % VOCABULARY == 0) {
        for (std::size_t start = 0; start < count; start += VOCABULARY) invent_token_logits(numbers + start, VOCABULARY);
        log_line("tokens " + std::to_string(count / VOCABULARY));
    } else if (EXPERTS != 0 && count % EXPERTS == 0) {
        std::generate_n(numbers, count, router_logit);
    } else {
        std::memset(to, 0, bytes);
    }
}

}  // namespace recorder
