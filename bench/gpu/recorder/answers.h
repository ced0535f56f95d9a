// Ends answers at given lengths, because random tokens would never end one.
//
// FLEETUNE_RECORD_ANSWERS  tokens of the answers in the order in which they begin, with spaces; further ones get one token
// FLEETUNE_RECORD_WHOLE    if set, no answer ends early, because the run trains on them
#pragma once

#include <cstdlib>
#include <sstream>
#include <vector>

#include "log.h"
#include "logits.h"

namespace recorder {

class Answers {
public:
    Answers() {
        const char* text = std::getenv("FLEETUNE_RECORD_ANSWERS");
        std::istringstream words(text ? text : "");
        for (unsigned length; words >> length;) lengths.push_back(length);
        has_lengths = text != nullptr;
    }

    // Returns the token of the next row of a pass. Rows are taken to be in the order in which their answers began.
    unsigned next_token() {
        if (!has_lengths) return likely_token();
        if (row == left.size()) {
            left.push_back(begun < lengths.size() ? lengths[begun] : 1);
            long_begun += left.back() > 1, begun++;
        }
        if (is_cut && left[row] > 1) log_line("skipped " + std::to_string(left[row] - 1)), left[row] = 1;
        return --left[row++] == 0 ? END : likely_token();
    }

    void end_pass() {
        if (row == 0) return;
        log_line("answers " + std::to_string(row));
        left.erase(std::remove(left.begin(), left.end(), 0), left.end());
        row = 0, passes += !left.empty();
        // A decoder that is so narrow would need thousands of further passes like these.
        auto long_total = std::count_if(lengths.begin(), lengths.end(), [](unsigned length) { return length > 1; });
        if (passes == PASSES_BEFORE_CUT && 5 * long_begun < long_total && !std::getenv("FLEETUNE_RECORD_WHOLE")) is_cut = true;
    }

private:
    // The token that ends an answer in ../shapes.py.
    static constexpr unsigned END = 2;
    static constexpr unsigned PASSES_BEFORE_CUT = 300;

    bool has_lengths, is_cut = false;
    // `left` has the tokens that remain for each answer under way.
    std::vector<unsigned> lengths, left;
    std::size_t row = 0, begun = 0;
    long long_begun = 0, passes = 0;
};

}  // namespace recorder
