#pragma once

#include "paceline/kernels/floats.h"
#include "paceline/kernels/momentum.h"

// The update rules, for one weight `w` with the gradient `g` and the index `i` in the rule's state.
// The classes in optim/ explain the formulas, and compute the factors of each update.
namespace paceline::kernels {

// Workers push old - new values of a buffer.
struct BufferStep {
  float share;

  void operator()(float& w, float g, Index) const { w -= share * g; }
};

struct SgdStep {
  float lr;
  float weight_decay;

  void operator()(float& w, float g, Index) const { w -= lr * (g + weight_decay * w); }
};

struct MomentumStep {
  float* velocity;
  float lr;
  float weight_decay;
  Momentum momentum;

  void operator()(float& w, float g, Index i) const {
    const float d = g + weight_decay * w;
    const float v = velocity[i];
    velocity[i] = momentum.kept * v + momentum.entered * d;
    w -= lr * (momentum.carried * v + momentum.displaced * d);
  }
};

struct NesterovStep {
  float* velocity;
  float lr;
  float weight_decay;
  float momentum;

  void operator()(float& w, float g, Index i) const {
    const float d = g + weight_decay * w;
    const float v = momentum * velocity[i] + d;
    velocity[i] = v;
    w -= lr * (d + momentum * v);
  }
};

// Adam has shrink = 1, and AdamW has l2 = 0. RAdam only has other factors.
struct AdamStep {
  float* mean;
  float* mean_square;
  Momentum of_mean;  // Its factors on g include 1 - beta1.
  float beta2;
  float one_minus_beta2;
  float l2;           // l2 * w is added to the gradient.
  float shrink;       // Factor on w before the step.
  float step_size;    // lr / (1 - beta1^t)
  float root_factor;  // 1 / sqrt(1 - beta2^t)
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    move(w, gradient, i, [](float v) { return v; });
  }

  // The denominator has the root of square(v).
  template <typename Square>
  void move(float& w, float gradient, Index i, const Square& square) const {
    const float g = gradient + l2 * w;
    const float old = mean[i];
    const float m = of_mean.carried * old + of_mean.displaced * g;
    const float v = beta2 * mean_square[i] + one_minus_beta2 * (g * g);
    mean[i] = of_mean.kept * old + of_mean.entered * g;
    mean_square[i] = v;
    w = w * shrink - step_size * (m / (sqrt(square(v)) * root_factor + eps));
  }
};

struct AmsgradStep {
  AdamStep adam;
  float* max_mean_square;

  void operator()(float& w, float gradient, Index i) const {
    float& largest = max_mean_square[i];
    adam.move(w, gradient, i, [&](float v) { return largest = max(v, largest); });
  }
};

struct RmspropStep {
  float* mean_square;
  float* mean;      // Null unless the rule is centered.
  float* velocity;  // Null without a momentum.
  Momentum momentum;
  float weight_decay;
  float alpha;
  float one_minus_alpha;
  float step_size;
  float eps;
};

// A loop with branches would not vectorize.
template <bool kIsCentered, bool kHasMomentum>
struct RmspropVariant : RmspropStep {
  void operator()(float& w, float gradient, Index i) const {
    const float g = gradient + weight_decay * w;
    float v = alpha * mean_square[i] + one_minus_alpha * (g * g);
    mean_square[i] = v;
    if constexpr (kIsCentered) {
      const float a = mean[i] + one_minus_alpha * (g - mean[i]);
      mean[i] = a;
      v = max(v - a * a, 0.0F);
    }
    const float d = g / (sqrt(v) + eps);
    if constexpr (kHasMomentum) {
      const float old = velocity[i];
      velocity[i] = momentum.kept * old + momentum.entered * d;
      w -= step_size * (momentum.carried * old + momentum.displaced * d);
    } else {
      w -= step_size * d;
    }
  }
};

struct AdadeltaStep {
  float* mean_square;
  float* mean_square_delta;
  float weight_decay;
  float factor;  // On the gradient.
  float rho;
  float one_minus_rho;
  float step_size;
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    const float g = factor * (gradient + weight_decay * w);
    const float v = rho * mean_square[i] + one_minus_rho * (g * g);
    const float u = mean_square_delta[i];
    const float delta = sqrt(u + eps) / sqrt(v + eps) * g;
    mean_square[i] = v;
    mean_square_delta[i] = rho * u + one_minus_rho * (delta * delta);
    w -= step_size * delta;
  }
};

struct AdagradStep {
  float* sum;
  float weight_decay;
  float factor;  // On the gradient.
  float step_size;
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    const float g = factor * (gradient + weight_decay * w);
    const float s = sum[i] + g * g;
    sum[i] = s;
    w -= step_size * (g / (sqrt(s) + eps));
  }
};

struct SparseAdamStep {
  float* mean;
  float* mean_square;
  float factor;  // On the gradient.
  float one_minus_beta1;
  float one_minus_beta2;
  float step_size;
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    const float g = factor * gradient;
    const float m = mean[i] + one_minus_beta1 * (g - mean[i]);
    const float v = mean_square[i] + one_minus_beta2 * (g * g - mean_square[i]);
    mean[i] = m;
    mean_square[i] = v;
    w -= step_size * (m / (sqrt(v) + eps));
  }
};

// One of the steps above. The default leaves the weights alone.
class Rule {
 public:
  Rule() : kind_(Kind::Keep), buffer_{} {}
  Rule(const BufferStep& step) : kind_(Kind::Buffer), buffer_(step) {}
  Rule(const SgdStep& step) : kind_(Kind::Sgd), sgd_(step) {}
  Rule(const MomentumStep& step) : kind_(Kind::Momentum), momentum_(step) {}
  Rule(const NesterovStep& step) : kind_(Kind::Nesterov), nesterov_(step) {}
  Rule(const AdamStep& step) : kind_(Kind::Adam), adam_(step) {}
  Rule(const AdagradStep& step) : kind_(Kind::Adagrad), adagrad_(step) {}
  Rule(const SparseAdamStep& step) : kind_(Kind::SparseAdam), sparse_adam_(step) {}
  Rule(const AmsgradStep& step) : kind_(Kind::Amsgrad), amsgrad_(step) {}
  Rule(const RmspropStep& step) : kind_(Kind::Rmsprop), rmsprop_(step) {}
  Rule(const AdadeltaStep& step) : kind_(Kind::Adadelta), adadelta_(step) {}

  bool moves() const { return kind_ != Kind::Keep; }
  bool trains() const { return kind_ > Kind::Buffer; }

  // Calls visit(pointer) for each vector of the state. It may change the pointer.
  template <typename Visit>
  void visit_state(const Visit& visit) {
    const auto all = [&](auto&... vectors) {
      ((vectors != nullptr ? visit(vectors) : void()), ...);
    };
    if (kind_ == Kind::Momentum) all(momentum_.velocity);
    if (kind_ == Kind::Nesterov) all(nesterov_.velocity);
    if (kind_ == Kind::Adam) all(adam_.mean, adam_.mean_square);
    if (kind_ == Kind::Adagrad) all(adagrad_.sum);
    if (kind_ == Kind::SparseAdam) all(sparse_adam_.mean, sparse_adam_.mean_square);
    if (kind_ == Kind::Amsgrad)
      all(amsgrad_.adam.mean, amsgrad_.adam.mean_square, amsgrad_.max_mean_square);
    if (kind_ == Kind::Rmsprop) all(rmsprop_.mean_square, rmsprop_.mean, rmsprop_.velocity);
    if (kind_ == Kind::Adadelta) all(adadelta_.mean_square, adadelta_.mean_square_delta);
  }

  // Moves `count` weights, whose state begins at index `first`.
  void apply(float* weights, const float* gradient, Index first, Index count) const {
    const auto run = [=](const auto step) {
      for_values(count, [=](Index i) {
        float weight = weights[i];
        step(weight, gradient[i], first + i);
        weights[i] = weight;
      });
    };
    switch (kind_) {
      case Kind::Keep:
        return;
      case Kind::Buffer:
        return run(buffer_);
      case Kind::Sgd:
        return run(sgd_);
      case Kind::Momentum:
        return run(momentum_);
      case Kind::Nesterov:
        return run(nesterov_);
      case Kind::Adam:
        return run(adam_);
      case Kind::Adagrad:
        return run(adagrad_);
      case Kind::SparseAdam:
        return run(sparse_adam_);
      case Kind::Amsgrad:
        return run(amsgrad_);
      case Kind::Rmsprop:
        return run_rmsprop(run);
      case Kind::Adadelta:
        return run(adadelta_);
    }
  }

 private:
  template <typename Run>
  void run_rmsprop(const Run& run) const {
    const bool is_centered = rmsprop_.mean != nullptr;
    const bool has_momentum = rmsprop_.velocity != nullptr;
    if (is_centered && has_momentum) return run(RmspropVariant<true, true>{rmsprop_});
    if (is_centered) return run(RmspropVariant<true, false>{rmsprop_});
    if (has_momentum) return run(RmspropVariant<false, true>{rmsprop_});
    run(RmspropVariant<false, false>{rmsprop_});
  }

  enum class Kind : Word {
    Keep,
    Buffer,
    Sgd,
    Momentum,
    Nesterov,
    Adam,
    Adagrad,
    SparseAdam,
    Amsgrad,
    Rmsprop,
    Adadelta
  };

  Kind kind_;
  union {
    BufferStep buffer_;
    SgdStep sgd_;
    MomentumStep momentum_;
    NesterovStep nesterov_;
    AdamStep adam_;
    AdagradStep adagrad_;
    SparseAdamStep sparse_adam_;
    AmsgradStep amsgrad_;
    RmspropStep rmsprop_;
    AdadeltaStep adadelta_;
  };
};

}  // namespace paceline::kernels
